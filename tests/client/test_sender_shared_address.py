"""One address leads to several members, as the name of a Kubernetes Service does."""

import asyncio
import itertools
import re
from contextlib import asynccontextmanager

import pytest

from harness.relays.server import RelayServer, connect, relay
from harness.servers.in_process import address_of, loopback_listener
from harness.servers.streaming_clients import Caller, Tally
from harness.servers.typed_nodes import TypedNodes
from harness.waiting import TIMEOUT_SECONDS, until
from rafthttp import AsyncClient, Outcome, TimedOutError

pytestmark = pytest.mark.slow


@asynccontextmanager
async def listening(serve):
    listener = loopback_listener()
    server = RelayServer(serve)
    await server.listen(listener)
    try:
        yield address_of(listener)
    finally:
        await server.close()


async def read_message(reader):
    head = await reader.readuntil(b"\r\n\r\n")
    length = re.search(rb"(?i)content-length: *(\d+)", head)
    return head + await reader.readexactly(int(length[1]) if length else 0)


@pytest.mark.wide
async def test_each_connection_is_greeted_once_and_streams_work(tmp_path, monkeypatch, caplog):
    monkeypatch.setenv("RAFTHTTP_SECRET_FILE", str(tmp_path / "secret"))
    refusals = []

    async def watch(reader, writer):
        while data := await reader.read(1 << 16):
            refusals.extend(re.findall(rb"^HTTP/1.1 401", data))
            writer.write(data)

    async def serve(reader, writer):
        await relay((reader, writer), await connect(next(turns)), back=watch)

    async with TypedNodes(tmp_path, Tally) as nodes, listening(serve) as service:
        turns = itertools.cycle([node.address for node in nodes.running.values()])
        async with AsyncClient([service], timeout=TIMEOUT_SECONDS) as client:
            pool = Caller(client).pool(service)
            counts = [await client.call(Tally.add)]
            while len(pool) < 3:
                counts += await asyncio.gather(*(client.call(Tally.add) for _ in range(16)))
            assert sorted(counts) == list(range(1, len(counts) + 1))
    assert len(refusals) == 1  # it has shown that the address is shared
    assert "load balancer" not in caplog.text


async def test_a_silent_member_behind_the_address_is_passed_over(tmp_path, monkeypatch):
    monkeypatch.setenv("RAFTHTTP_SECRET_FILE", str(tmp_path / "secret"))
    targets = []

    async def serve(reader, writer):
        target = next(turns)
        targets.append(target)
        if target is None:
            await reader.read()
        else:
            await relay((reader, writer), await connect(target))

    async with TypedNodes(tmp_path, Tally, 2) as nodes, listening(serve) as service:
        first, second = (node.address for node in nodes.running.values())
        turns = itertools.chain([first, second, None], itertools.cycle([first, second]))
        async with AsyncClient([service], timeout=TIMEOUT_SECONDS) as client:
            assert await client.call(Tally.add) == 1
        await until(lambda: None in targets)


@pytest.mark.parametrize(
    ("header", "cause"),
    [(b"", "as an HTTP load balancer does"), (b"Connection: close\r\n", "ends after one request")],
    ids=["a balancer of requests", "no keep-alive"],
)
async def test_requests_that_reach_another_member_are_explained_with_the_url_to_write(
    header, cause, tmp_path, monkeypatch, caplog
):
    monkeypatch.setenv("RAFTHTTP_SECRET_FILE", str(tmp_path / "secret"))

    async def serve(reader, writer):
        while True:
            request = await read_message(reader)
            member_reader, member_writer = await connect(members[request.startswith(b"GET")])
            try:
                member_writer.write(request)
                response = await read_message(member_reader)
                writer.write(response.replace(b"\r\n", b"\r\n" + header, 1))
            finally:
                member_writer.close()

    async with TypedNodes(tmp_path, Tally, 2) as nodes, listening(serve) as balancer:
        members = sorted(node.address for node in nodes.running.values())
        async with AsyncClient([balancer], timeout=0.5) as client:
            while "leads to several members" not in caplog.text:
                with pytest.raises(TimedOutError) as caught:
                    await client.call(Tally.add)
                assert caught.value.outcome is Outcome.DEFINITE
    assert caplog.text.count(f"rafthttp://{'/,'.join(members)}") == 1
    assert cause in caplog.text
