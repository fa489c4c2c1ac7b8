"""What the client sends next after a page, a lost answer, or a refused session."""

import asyncio
import time

import httpx
import pytest

from rafthttp import Outcome
from rafthttp.kv import client as client_module
from rafthttp.kv.client import KVClient, ServiceError
from rafthttp.kv.idempotency import HEADER

DONE = 204, None
OPENED = 201, {"session": 32 * "a"}


def refusal(status):
    return status, {"error": "refused", "outcome": "definite", "leader": None}


class Scripted(KVClient):
    """Gets the given answers, each a status and a body or an error, and finds no other members."""

    def __init__(self, *answers, token=None):
        super().__init__(["http://127.0.0.1:1"], timeout=60, token=token)
        self.answers, self.requests = list(answers), []

    async def _send(self, request):
        if request.url.path == "/status":
            return httpx.Response(503, request=request)
        self.requests.append(request)
        if isinstance(answer := self.answers.pop(0), Exception):
            answer.request = request
            raise answer
        return httpx.Response(answer[0], json=answer[1], request=request)


async def test_a_list_goes_on_behind_the_last_key_of_each_page():
    keys = [{"key": key, "size": 1} for key in "ab"]
    pages = (200, {"keys": keys[:1], "next": "a"}), (200, {"keys": keys[1:], "next": None})
    async with Scripted(*pages) as client:
        assert [info.key async for info in client.list(consistency="stale")] == ["a", "b"]
    assert [one.url.params.get("after") for one in client.requests] == [None, "a"]
    assert {one.url.params["consistency"] for one in client.requests} == {"stale"}


@pytest.mark.parametrize("status", [403, 410])
async def test_a_refusal_after_a_lost_answer_is_unknown_and_gets_no_new_id(status):
    async with Scripted(DONE, OPENED, httpx.ReadError("lost"), refusal(status)) as client:
        await client.put("first", b"")
        with pytest.raises(ServiceError, match="refused") as raised:
            await client.put("second", b"")
    assert raised.value.outcome is Outcome.UNKNOWN
    lost, repeated = client.requests[2:]
    assert lost.headers[HEADER] == repeated.headers[HEADER]


async def test_a_write_has_a_key_of_its_own_if_no_session_opens():
    async with Scripted(DONE, refusal(429), DONE) as client:
        assert await client.put("first", b"")
        assert await client.put("second", b"")
    first, opening, second = client.requests
    assert opening.url.path == "/sessions"
    assert first.headers[HEADER] != second.headers[HEADER]


async def test_a_slow_refusal_is_not_repeated_if_the_deadline_would_cut_it_off(monkeypatch):
    class Slow(Scripted):
        async def _send(self, request):
            monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: time.monotonic() + 31)
            return await super()._send(request)

    monkeypatch.setattr(client_module, "_PACE", client_module._PACE._replace(pause_max=60))
    async with Slow(refusal(503), httpx.ReadTimeout("cut off"), DONE) as client:
        with pytest.raises(ServiceError, match="refused") as raised:
            await client.put("key", b"")
    assert (raised.value.outcome, len(client.requests)) == (Outcome.DEFINITE, 1)


@pytest.mark.parametrize("token", ["hidden", "hidden\n", "\ufeff hidden\r\n", "", "\n"])
async def test_a_token_counts_without_what_a_file_has_around_it(token):
    async with Scripted(DONE, token=token) as client:
        await client.put("key", b"")
    expected = "Bearer hidden" if token.strip() else None
    assert client.requests[0].headers.get("Authorization") == expected


@pytest.mark.parametrize("token", ["hidden\nsecond", "hidden\0", "hidden\xe4"])
def test_an_invalid_token_is_refused_and_not_shown(token):
    with pytest.raises(ValueError, match="one line of ASCII") as raised:
        Scripted(token=token)
    assert "hidden" not in str(raised.value)
