"""The client at addresses where something else answers, or only half a cluster does."""

import asyncio
import json
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any

import pytest

from harness.suite.sizes import some_quick
from rafthttp import Outcome
from rafthttp.kv.client import KVClient, ServiceError

STRANGE = "this is not a rafthttp key-value service"


@asynccontextmanager
async def answering(*answers: bytes) -> AsyncGenerator[str]:
    """The URL of a server that gives each request the next answer, and no more after the last."""
    rest = list(answers)
    over = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        if rest:
            writer.write(rest.pop(0))
        else:
            await over.wait()
        writer.close()
        with suppress(ConnectionError):
            await writer.wait_closed()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    try:
        yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    finally:
        over.set()
        server.close()
        await server.wait_closed()


def response(status: int, body: bytes = b"", *headers: str) -> bytes:
    lines = [f"HTTP/1.1 {status} X", f"Content-Length: {len(body)}", "Connection: close", *headers]
    return "\r\n".join(lines).encode() + b"\r\n\r\n" + body


@pytest.mark.parametrize("operation", some_quick(["put", "delete"], every=2))
@pytest.mark.parametrize(
    "answer",
    [
        response(404, b'{"detail": "Not Found"}'),
        response(404, b'{"error": "there is no such key", "outcome": "definite", "leader": null}'),
        response(200, b"<html>"),
        response(201),
        response(501, b"Unsupported method"),
        response(405),
    ],
)
async def test_a_write_has_succeeded_only_after_a_204(operation: str, answer: bytes) -> None:
    async with answering(answer) as url, KVClient([url], timeout=5) as client:
        asked = client.put("k", b"v") if operation == "put" else client.delete("k")
        with pytest.raises(ServiceError) as caught:
            await asked
        status = answer.split()[1].decode()
        assert str(caught.value).startswith(f"{url} answered {status}")
        assert caught.value.status == int(status)
        if b"no such key" not in answer:
            assert str(caught.value) == f"{url} answered {status}: {STRANGE}"


_PAGES = [
    b"",
    b"<html>",
    b"[]",
    b"null",
    b"{}",
    b'{"keys": 7, "next": null}',
    b'{"keys": [7], "next": null}',
    b'{"keys": [{"key": 1, "size": 1}], "next": null}',
    b'{"keys": [], "next": 7}',
    b'{"leader": null}',
    b'{"id": 1, "servers": [1]}',
    b"[" * 100_000,
]


@pytest.mark.parametrize("page", some_quick(_PAGES, every=10))
async def test_responses_of_other_servers_are_reported_as_such(page: bytes) -> None:
    asks: list[Callable[[KVClient], Awaitable[Any]]] = [
        KVClient.status,
        lambda client: anext(client.list()),
        lambda client: anext(client.watch()),
    ]
    for ask in asks:
        async with (
            answering(response(200, page)) as url,
            KVClient([url], discover=False) as client,
        ):
            with pytest.raises(ServiceError) as caught:
                await ask(client)
            assert str(caught.value) == f"{url} answered 200: {STRANGE}"


@pytest.mark.slow
async def test_a_status_with_a_field_of_another_type_is_refused() -> None:
    fields = {
        "id": "n1",
        "address": "h:1",
        "state": "leader",
        "term": 1,
        "leader": {"id": "n1", "address": "h:1"},
        "commit_index": 1,
        "applied_index": 1,
        "last_index": 1,
        "servers": [{"id": "n1", "address": "h:1", "suffrage": "voter"}],
    }
    whole = json.dumps(fields).encode()
    async with answering(response(200, whole)) as url, KVClient([url]) as client:
        assert (await client.status())["id"] == "n1"
    for name in fields:
        spoiled = json.dumps({**fields, name: [[]]}).encode()
        async with answering(response(200, spoiled)) as url, KVClient([url]) as client:
            with pytest.raises(ServiceError, match=STRANGE):
                await client.status()


async def test_a_404_of_another_server_is_not_a_missing_key() -> None:
    for answer, status in (
        (response(404, b'{"detail": "Not Found"}'), 404),
        (response(204), 204),
        (response(302, b"", "Location: /login"), 302),
    ):
        async with answering(answer) as url, KVClient([url]) as client:
            with pytest.raises(ServiceError) as caught:
                await client.get("k")
            assert str(caught.value) == f"{url} answered {status}: {STRANGE}"


_NO_LEADER = response(503, b'{"error": "no leader is known", "outcome": "definite"}')


@pytest.mark.slow
async def test_the_last_response_is_reported_if_the_next_attempt_gets_none() -> None:
    async with answering(_NO_LEADER) as url, KVClient([url], timeout=1.0) as client:
        with pytest.raises(ServiceError, match=r"^no leader is known$") as caught:
            await client.get("k")
        assert caught.value.status == 503
        assert caught.value.outcome is Outcome.DEFINITE
    async with answering(_NO_LEADER) as url, KVClient([url], timeout=1.0) as client:
        with pytest.raises(ServiceError, match=r"^no leader is known$") as caught:
            await client.put("k", b"v")
        assert caught.value.outcome is Outcome.UNKNOWN  # the second try may have been heard


@pytest.mark.slow
async def test_the_last_response_is_reported_if_another_node_is_down() -> None:
    gone = "http://127.0.0.1:1"
    async with (
        answering(_NO_LEADER) as url,
        KVClient([url, gone], timeout=1.0) as client,
    ):
        with pytest.raises(ServiceError, match=r"^no leader is known$") as caught:
            await client.put("k", b"v")
        assert caught.value.status == 503


@pytest.mark.slow
async def test_a_failed_read_has_a_definite_outcome() -> None:
    for answers in ((), (b"",), (response(500),), (response(504),)):
        async with answering(*answers) as url, KVClient([url], timeout=1.0) as client:
            with pytest.raises(ServiceError) as caught:
                await client.get("k")
            assert caught.value.outcome is Outcome.DEFINITE


@pytest.mark.slow
async def test_errors_say_why_a_connection_failed() -> None:
    for url, reason in (
        ("http://127.0.0.1:1", "connection refused"),
        ("http://no.such.host.invalid:1", "no.such.host.invalid"),
    ):
        async with KVClient([url], timeout=1.0) as client:
            with pytest.raises(ServiceError) as caught:
                await client.get("k")
            assert str(caught.value).startswith(f"{url}: cannot connect: ")
            assert reason in str(caught.value)


@pytest.mark.slow
async def test_https_to_a_port_without_tls_is_explained() -> None:
    handlers: list[asyncio.Task[None] | None] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        handlers.append(asyncio.current_task())
        await reader.read(1)
        writer.write(response(400))
        with suppress(ConnectionError):
            await reader.read()  # until the client gives up
        writer.close()
        with suppress(ConnectionError):
            await writer.wait_closed()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        async with KVClient([f"https://127.0.0.1:{port}"], timeout=1.0) as client:
            with pytest.raises(ServiceError, match=r"TLS failed: .*does it speak http\?"):
                await client.get("k")
        await asyncio.gather(*filter(None, handlers))


@pytest.mark.slow
async def test_a_response_that_cannot_be_decompressed_is_an_error() -> None:
    spoiled = response(200, b"no gzip", "Content-Encoding: gzip")
    async with answering(spoiled) as url, KVClient([url], timeout=1.0) as client:
        with pytest.raises(ServiceError):
            await client.get("k")


@pytest.mark.parametrize("text", ["h:1", "h", "localhost:1", "127.0.0.1:1", "[::1]:1", "h:1/p/"])
def test_a_url_without_a_scheme_is_http(text: str) -> None:
    assert list(KVClient([text]).urls) == ["http://" + text.rstrip("/")]


@pytest.mark.parametrize(
    "urls", ["a:1, http://b:2/,", "a:1\r\nb:2\r\n", [" a:1 ", "HTTP://b:2", ""]]
)
def test_urls_are_read_as_people_write_them(urls: str | list[str]) -> None:
    assert KVClient(urls).urls == ("http://a:1", "http://b:2")


@pytest.mark.parametrize("urls", ["", [], [" "]])
def test_a_url_is_needed(urls: str | list[str]) -> None:
    with pytest.raises(ValueError, match="at least one URL"):
        KVClient(urls)


@pytest.mark.parametrize("text", ["ftp://h:1", "http://", "http://h:99999", "http://[h"])
def test_an_invalid_url_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match=r"urls: entry 1 is not .*http\[s\]://HOST:PORT"):
        KVClient([text])


@pytest.mark.parametrize(
    "text", ["127.0.0.1:1?tls=true", "http://127.0.0.1:1/app?ssl=true", "http://me:1234@h:1?ab"]
)
def test_a_url_with_an_option_is_refused_and_not_shown(text: str) -> None:
    with pytest.raises(ValueError, match="for TLS, write https://HOST:PORT") as raised:
        KVClient([text])
    assert "1234" not in str(raised.value)
