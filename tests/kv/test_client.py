"""The client against real services: failover, discovery, and what it does not do."""

import asyncio
from typing import Any, Self

import httpx
import pytest

from harness.suite.sizes import some_quick
from rafthttp import Outcome, State
from rafthttp.kv import client as client_module
from rafthttp.kv.client import KVClient, ServiceError
from rafthttp.kv.consistency import Consistency
from rafthttp.kv.model import BadRequestError, KeyInfo


class Stub:
    """A server that answers every request with the next of some responses, then hangs up."""

    def __init__(self, *responses: bytes) -> None:
        self.responses = list(responses)
        self.requests: list[str] = []
        self.url = ""

    async def __aenter__(self) -> Self:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        port = self._server.sockets[0].getsockname()[1]
        self.url = f"http://127.0.0.1:{port}"
        return self

    async def __aexit__(self, *_: object) -> None:
        self._server.close()
        await self._server.wait_closed()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = await reader.readuntil(b"\r\n\r\n")
        self.requests.append(head.split(b"\r\n")[0].decode())
        if self.responses:
            writer.write(self.responses.pop(0))
        writer.close()
        await writer.wait_closed()


def response(status: int, body: bytes = b"", *headers: str) -> bytes:
    lines = [f"HTTP/1.1 {status} X", f"Content-Length: {len(body)}", "Connection: close", *headers]
    return "\r\n".join(lines).encode() + b"\r\n\r\n" + body


@pytest.mark.slow
async def test_unusual_keys_and_values_are_returned_unchanged(services: Any) -> None:
    keys = [".", "..", "a/./b", "../x", "ä/ %\n?#&+", "/", "//", "🦀", "k" * 4096]
    async with (
        services(config={"trailing_logs": 0}) as (member,),
        KVClient([member.url]) as client,
    ):
        for key in keys:
            await client.put(key, key.encode())
        for key in keys:
            assert await client.get(key) == key.encode()
            assert await client.get(key, consistency=Consistency.STALE) == key.encode()
        assert [info async for info in client.list()] == [
            KeyInfo(key, len(key.encode())) for key in sorted(keys)
        ]
        for key in keys:
            await client.delete(key)
        assert await client.get(keys[0]) is None
        assert [info async for info in client.list()] == []


@pytest.mark.wide
async def test_the_client_finds_the_other_members_and_works_without_the_first(
    services: Any,
) -> None:
    async with services(3) as members:
        async with KVClient([members[0].url], timeout=15) as client:
            await client.put("before", b"1")
            assert set(client.urls) == {member.url for member in members}
            await members[0].node.raft.shutdown()
            await client.put("after", b"2")
            assert await client.get("before") == b"1"
            assert client.urls[0] != members[0].url
        async with KVClient([members[0].url], timeout=0.5, discover=False) as alone:
            errors: list[ServiceError] = []
            # Where the deadline cuts the last request short, the outcome is unknown.
            while not errors or (errors[-1].outcome is Outcome.UNKNOWN and len(errors) < 5):
                with pytest.raises(ServiceError) as caught:
                    await alone.put("never", b"3")
                errors.append(caught.value)
            assert (errors[-1].outcome, errors[-1].status) == (Outcome.DEFINITE, 503)


@pytest.mark.wide
async def test_the_client_updates_its_list_of_members(
    services: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Where members are replaced one by one, a client would otherwise outlive all it knows."""
    monkeypatch.setattr(client_module, "_DISCOVER_SECONDS", 0.0)
    async with services(3) as members, KVClient([members[0].url]) as client:
        first, second, third = members
        leader = next(m for m in members if m.node.raft.state is State.LEADER)
        await leader.node.raft.remove_server(third.node.id)
        await client.put("key", b"1")
        assert set(client.urls) == {first.url, second.url}
        await leader.node.raft.add_voter(third.node.id, third.node.address)
        await client.put("key", b"2")
        assert set(client.urls) == {member.url for member in members}


@pytest.mark.slow
async def test_a_node_that_never_answers_is_not_used_first_again(services: Any) -> None:
    """A frozen process, say. The client's time is over before that of one request."""

    async def hang(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(-1)
        writer.close()

    frozen = await asyncio.start_server(hang, "127.0.0.1", 0)
    url = f"http://127.0.0.1:{frozen.sockets[0].getsockname()[1]}"
    async with services() as (member,):
        async with KVClient([url, member.url], timeout=0.2) as client:
            with pytest.raises(ServiceError, match="no answer in time"):
                await client.get("key")
            assert client.urls[0] == member.url
        async with KVClient([url, member.url]) as client:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(client.get("key"), 0.2)  # the caller's own deadline
            assert await client.get("key") is None
    frozen.close()


@pytest.mark.wide
async def test_cancelled_calls_lose_no_connections(services: Any) -> None:
    """The pool lost some of them, and with the last of its 100 the client reached nobody."""
    async with services() as (member,), KVClient([member.url]) as client:
        await client._http.aclose()
        client._http = httpx.AsyncClient(
            limits=httpx.Limits(max_connections=2), timeout=httpx.Timeout(20, pool=1)
        )
        for iterations in range(60):
            calls = [asyncio.create_task(client.get("key")) for _ in range(2)]
            for _ in range(iterations):
                await asyncio.sleep(0)
            for call in calls:
                call.cancel()
            await asyncio.wait(calls)
        async with asyncio.timeout(10):
            assert await client.get("key") is None


async def test_closing_the_client_does_not_look_like_a_cancelled_caller() -> None:
    asked = asyncio.Event()

    async def hang(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        asked.set()
        await reader.read(-1)
        writer.close()

    frozen = await asyncio.start_server(hang, "127.0.0.1", 0)
    client = KVClient([f"127.0.0.1:{frozen.sockets[0].getsockname()[1]}"])
    call = asyncio.create_task(client.get("key"))
    await asked.wait()
    await client.close()
    with pytest.raises(RuntimeError, match="closed"):
        await call
    frozen.close()


@pytest.mark.slow
async def test_an_unknown_outcome_is_retried_and_stays_unknown() -> None:
    lost = b""  # the connection closes without an answer
    async with Stub(lost, response(503)) as stub, KVClient([stub.url], timeout=1.0) as client:
        with pytest.raises(ServiceError) as caught:
            await client.put("k", b"v")
        assert caught.value.outcome is Outcome.UNKNOWN
        assert len(stub.requests) >= 2
        assert set(stub.requests) == {"PUT /kv/k HTTP/1.1"}


_PROXYS = b"upstream connect error or disconnect/reset before headers"


@pytest.mark.parametrize("status", some_quick([500, 502, 503, 504], every=4))
@pytest.mark.parametrize(
    ("body", "outcome"),
    [
        (b'{"error": "why not", "outcome": "definite", "leader": null}', Outcome.DEFINITE),
        (b'{"error": "why not", "outcome": "unknown", "leader": null}', Outcome.UNKNOWN),
        (b'{"error": "why not"}', Outcome.UNKNOWN),
        (_PROXYS, Outcome.UNKNOWN),
    ],
)
async def test_only_the_service_itself_can_make_an_outcome_definite(
    status: int, body: bytes, outcome: Outcome
) -> None:
    """A proxy answers so, too, when it has lost the connection that had carried the request."""
    answers = [response(status, body)] * 1000  # more than it asks in a second
    async with Stub(*answers) as stub, KVClient([stub.url], timeout=1.0) as client:
        with pytest.raises(ServiceError, match=f"why not|answered {status}") as caught:
            await client.delete("k")
        assert caught.value.outcome is outcome
        assert caught.value.status == status


@pytest.mark.parametrize("status", some_quick([308, 400, 401, 403, 413], every=3))
async def test_a_final_refusal_is_not_retried(status: int) -> None:
    async with Stub(response(status)) as stub, KVClient([stub.url]) as client:
        with pytest.raises(ServiceError) as caught:
            await client.get("k")
        assert caught.value.status == status
        assert len(stub.requests) == 1


@pytest.mark.parametrize(
    "status_page",
    some_quick(
        [b"nonsense", b"[]", b"{}", b'{"servers": 7}', b'{"servers": [{"id": 1}]}'], every=3
    ),
)
async def test_an_unreadable_status_page_does_not_fail_a_request(status_page: bytes) -> None:
    answers = (response(200, b"v"), response(200, status_page))
    async with Stub(*answers) as stub, KVClient([stub.url]) as client:
        assert await client.get("k") == b"v"
        assert list(client.urls) == [stub.url]


@pytest.mark.slow
async def test_a_failed_connection_is_a_definite_outcome() -> None:
    async with KVClient(["http://127.0.0.1:1"], timeout=1.0) as client:
        with pytest.raises(ServiceError, match="cannot connect") as caught:
            await client.put("k", b"v")
        assert caught.value.outcome is Outcome.DEFINITE
        assert caught.value.status is None


@pytest.mark.parametrize("key", ["", "k" * 4097, "\udc80"])
async def test_the_client_refuses_invalid_keys(key: str) -> None:
    async with KVClient(["http://127.0.0.1:1"]) as client:
        with pytest.raises(BadRequestError):
            await client.get(key)


@pytest.mark.parametrize("urls", [[], ["ftp://h:1"], ["http://"]])
def test_the_client_refuses_invalid_urls(urls: list[str]) -> None:
    with pytest.raises(ValueError, match=r"URL|HOST:PORT"):
        KVClient(urls)
