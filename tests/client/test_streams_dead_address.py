"""Somebody who relays from a dead member's address gets no stream of a client."""

from contextlib import closing

import pytest

from harness.relays.server import RelayServer, connect, relay
from harness.servers.streaming_clients import Tally
from harness.servers.typed_nodes import TypedNodes
from harness.waiting import until
from rafthttp import AsyncClient


@pytest.mark.wide
async def test_no_handshake_is_signed_for_a_member_at_anothers_address(tmp_path, monkeypatch):
    monkeypatch.setenv("RAFTHTTP_SECRET_FILE", str(tmp_path / "secret"))
    heads = []

    async def serve(reader, writer):
        heads.append(await reader.readuntil(b"\r\n\r\n"))
        target = await connect(living)
        target[1].write(heads[-1])
        await relay((reader, writer), target)

    async with TypedNodes(tmp_path, Tally) as nodes:
        number = (nodes.leader + 1) % 3
        living, dead = nodes.running[nodes.leader].address, nodes.running[number].address
        await nodes.stop(number)
        stranger = RelayServer(serve)
        with closing(nodes._listeners[number].dup()) as listener:
            await stranger.listen(listener)
            try:
                async with AsyncClient([dead]) as client:
                    for count in range(1, 10):
                        assert await client.call(Tally.add) == count
                    demands = client.internals.get_background().sender._access.streams._demands
                    await until(lambda: demands[dead].pause or b"stream=client" in b"".join(heads))
            finally:
                await stranger.close()
    assert b"stream=client" not in b"".join(heads)
