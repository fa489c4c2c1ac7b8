"""If something else answers at the members' path, the log and the errors say what it is."""

import asyncio
import random
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
from starlette.applications import Starlette
from starlette.middleware.httpsredirect import HTTPSRedirectMiddleware
from starlette.middleware.trustedhost import TrustedHostMiddleware
from starlette.responses import HTMLResponse, PlainTextResponse

from harness.servers.in_process import address_of, loopback_listener, served
from harness.waiting import TIMEOUT_SECONDS
from rafthttp import AsyncClient, StateMachine, query
from rafthttp.cli import run
from rafthttp.client.attempts import Rounds
from rafthttp.http import Handler, dial_tcp
from rafthttp.http.headers import Headers
from rafthttp.http.layer import Layer
from rafthttp.http.outgoing.connection import ClientResponse
from rafthttp.http.outgoing.foreign_answer import ForeignAnswerLog, describe
from rafthttp.http.security.identity import Identity
from rafthttp.raft.errors import RaftHttpError

SECRET = "s" * 32
PAGE = "<html><title>Shop</title>" + "x" * 100_000
ANSWERS = {
    "login": (PlainTextResponse("Sign in", 401), ["401", 'body "Sign in"', "a login"]),
    "rule": (PlainTextResponse("Denied", 403), ["403", 'body "Denied"', "an access rule"]),
    "limit": (PlainTextResponse("Slow down", 429), ["429", "a rate limit"]),
    "host": (TrustedHostMiddleware(Starlette(), ["a.test"]), ["Invalid host", "TrustedHost"]),
    "https": (HTTPSRedirectMiddleware(Starlette()), ["307", 'Location "https://', "HTTPS"]),
    "no mount": (Starlette(), ["404", 'Server "uvicorn"', "node.mount", "--path"]),
    "large page": (HTMLResponse(PAGE), ["200", "text/html", 'title "Shop"', "another application"]),
    "secret": (Handler(identity=Identity("n2", ["t" * 32])), ["403", "the same secret"]),
}


class State(StateMachine):
    @query
    def read(self) -> int:
        return 0


@asynccontextmanager
async def answering(applications):
    """Serve the last application of a list, and yield the address."""

    async def application(scope, receive, send):
        if scope["type"] == "http":
            await applications[-1](scope, receive, send)

    listener = loopback_listener()
    async with served(application, listener):
        yield address_of(listener)


@asynccontextmanager
async def member(trust=()):
    handler = Handler(identity=Identity("n1", [SECRET], trust=trust))
    layer = Layer("/raft", "127.0.0.1:1", handler, dial_tcp())
    try:
        yield layer
    finally:
        await layer.close()


@pytest.mark.parametrize("kind", ANSWERS)
async def test_one_warning_quotes_the_answer_and_errors_only_name_the_cause(kind, caplog):
    application, words = ANSWERS[kind]
    async with answering([application]) as address, member(["127.0.0.0/8"]) as layer:
        for attempt in (
            lambda: layer.introduce(address, 30),
            lambda: layer.dial(address, 30),
            lambda: layer.forward(address, "read", b"", 30),
        ):
            with pytest.raises(RaftHttpError) as caught:
                await attempt()
            assert words[-1] in str(caught.value)
            assert '"' not in str(caught.value)
    (warning,) = [one.message for one in caplog.records if one.name == "rafthttp.http"]
    assert [word for word in (address, *words) if word not in warning] == []


async def test_a_known_member_that_restarts_behind_a_login_is_reported(caplog):
    applications = [Handler(identity=Identity("n2", [SECRET]))]
    async with answering(applications) as address, member() as layer:
        await layer.introduce(address, 30)
        for status, warnings in ((502, 0), (401, 1), (404, 2)):
            applications.append(PlainTextResponse("No", status))
            for _ in range(3):
                with pytest.raises(RaftHttpError, match=f"answered {status}"):
                    await layer.dial(address, 30)
            assert caplog.text.count("cannot reach a member at /raft") == warnings


def test_the_error_page_of_a_proxy_is_a_warning_once_it_lasts(caplog, monkeypatch):
    now = 0
    loop = SimpleNamespace(get_running_loop=lambda: SimpleNamespace(time=lambda: now))
    monkeypatch.setattr("rafthttp.http.outgoing.foreign_answer.asyncio", loop)
    clock = SimpleNamespace(monotonic=lambda: now)
    monkeypatch.setattr("rafthttp.raft.support.log_limit.time", clock)
    log, page = ForeignAnswerLog("/raft"), ClientResponse(502, Headers(()), b"Bad Gateway")
    for now in (*range(8), *range(100, 130)):
        log.note("n2:1", page, is_upgrade=False)
        assert caplog.text.count('body "Bad Gateway"') == (now >= 110)


async def test_a_port_that_closes_on_plain_http_may_expect_tls():
    server = await asyncio.start_server(lambda _, out: out.close(), "127.0.0.1", 0)
    async with server, member() as layer:
        with pytest.raises(RaftHttpError, match="if this port expects TLS"):
            await layer.dial(address_of(server.sockets[0]), 30)


async def test_a_client_does_not_blame_its_key_for_the_403_of_a_proxy(tmp_path, monkeypatch):
    end_round = Rounds.end_round

    def time_out_once_answered(rounds, **arguments):
        end_round(rounds, **arguments)
        if "answered" in rounds.reasons[address]:
            rounds.deadline = 0.0

    monkeypatch.setattr(Rounds, "end_round", time_out_once_answered)
    (tmp_path / "key").write_text(SECRET)
    async with answering([ANSWERS["rule"][0]]) as address:
        client = AsyncClient([address], key_file=tmp_path / "key", timeout=TIMEOUT_SECONDS)
        async with client:
            with pytest.raises(RaftHttpError, match=r'in time.*answered 403 .*body "Denied"'):
                await client.call(State.read)


@pytest.mark.slow
def test_foreign_text_stays_one_short_line_without_the_query_of_a_redirect():
    rng = random.Random(29)
    for _ in range(200):
        body = rng.randbytes(rng.randrange(3000)) + '\x1b[2J\r\n\u202e"'.encode()
        headers = Headers([("Location", "/login?token=hidden"), ("Server", "x" * 500)])
        text = describe(ClientResponse(rng.randrange(200, 600), headers, body), "/raft")
        assert text.isprintable()
        assert len(text) < 800
        assert "hidden" not in text


async def test_a_refused_secret_is_logged_once_with_the_restart(caplog):
    log = ForeignAnswerLog("/raft")
    for _ in range(50):
        log.note("n2:1", ClientResponse(403, Headers(()), b"members only"), is_upgrade=False)
    (warning,) = caplog.messages
    assert "the same secret. If it has changed, restart" in warning


@pytest.mark.parametrize("kind", ["secret", "rule"])
async def test_a_command_names_its_flag_only_if_a_member_refuses_the_secret(kind, tmp_path, capsys):
    secret_file = tmp_path / "secret"
    secret_file.touch(0o600)
    secret_file.write_text(SECRET)
    async with answering([ANSWERS[kind][0]]) as address:
        arguments = ["snapshot", "--url", f"http://{address}", "--secret-file", str(secret_file)]
        assert await asyncio.to_thread(run, arguments) == 1
    error = capsys.readouterr().err
    assert f"{address} answered 403" in error
    assert ("with --secret-file FILE" in error) == (kind == "secret")
    assert "both servers" not in error
