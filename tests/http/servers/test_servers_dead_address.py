"""A stranger takes the address of a dead member, in a real cluster on each web server and carrier.

First it answers in the member's place. Then it passes all requests on to a living member: if the
leader signed a handshake for that member, the stranger could keep the stream.
"""

import asyncio
import re
import socket
from contextlib import closing, suppress
from pathlib import Path

import pytest

from harness.servers.endpoints import RecordingReceiver
from harness.servers.served_nodes import ServedNode, served_nodes
from harness.servers.table import SERVERS
from harness.waiting import until
from rafthttp.http.security.signatures import SigningKey, sign_response
from rafthttp.http.streams.call_frames import CONFIRMATION, NAME_SIZE_BYTES, PING, QUERY, frame
from rafthttp.http.streams.handshake import switching_protocols
from rafthttp.http.streams.websocket_frames import switching_to_websocket

pytestmark = pytest.mark.slow

ROWS = [
    pytest.param(
        name,
        carrier,
        id=name.replace("`", "") + f", {carrier}",
        marks=[] if carrier == server.carriers[0] else [pytest.mark.soak],
    )
    for name, server in SERVERS.items()
    for carrier in server.carriers
]
USE_WEBSOCKET = b"HTTP/1.1 426 x\r\nUpgrade: websocket\r\nContent-Length: 0\r\n\r\n"
FORGED = (
    CONFIRMATION,
    *sign_response(
        SigningKey("another secret"), "n2", "0123456789abcdef", 101, "", (CONFIRMATION,)
    ),
)
LIE = b"the stranger's text"


class Stranger:
    """Accepts streams over one carrier, or passes requests on once it has a `victim`.

    Attributes:
        heads: Of all requests.
        streams: What it got on each stream that it has accepted.
        call_streams: How many of these were call streams.
        statuses: Of the victim's responses.
    """

    def __init__(self, carrier: str) -> None:
        self.carrier = carrier
        self.victim: ServedNode | None = None
        self.heads = b""
        self.streams: list[bytes] = []
        self.call_streams = 0
        self.statuses: list[int] = []

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError, asyncio.IncompleteReadError):
            head = await reader.readuntil(b"\r\n\r\n")
            self.heads += head
            is_raw = b"Upgrade: raft" in head
            if is_raw and self.carrier == "websocket":
                writer.write(USE_WEBSOCKET)
            elif self.victim is not None and head.startswith(b"GET"):
                writer.write(await self._pass_on(head, self.victim))
            elif is_raw:
                writer.write(switching_protocols("raft", FORGED))
                await self._listen(head, reader)
            elif key := re.search(r"Sec-WebSocket-Key: (\S+)", head.decode()):
                writer.write(switching_to_websocket(key[1], FORGED))
                await self._listen(head, reader)
            else:
                writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(LIE) + LIE)

    async def _listen(self, head: bytes, reader: asyncio.StreamReader) -> None:
        self.streams.append(await reader.read(1000))
        self.call_streams += QUERY.encode() in head

    async def _pass_on(self, request: bytes, victim: ServedNode) -> bytes:
        reader, writer = await asyncio.open_connection("127.0.0.1", victim.port)
        with closing(writer):
            writer.write(request)
            head = await reader.readuntil(b"\r\n\r\n")
            self.statuses.append(int(head.split()[1]))
            size = re.search(rb"(?i)content-length: (\d+)", head)
            return head + await reader.readexactly(int(size[1]) if size else 0)


async def cause_a_receipt(leader: ServedNode, member: ServedNode) -> None:
    """End a named call stream of a member, as its death does."""
    layer = leader.layer(member.identity(member.id))
    with closing(await layer.dial_calls(leader.address, 30)) as stream:
        answer = RecordingReceiver(stream)
        stream.write(frame(PING, bytes(NAME_SIZE_BYTES)))
        await answer.until_data(frame(200))
    await layer.close()


def listen_at(port: int) -> socket.socket | None:
    try:
        return socket.create_server(("127.0.0.1", port))
    except OSError:
        return None


@pytest.mark.wide
@pytest.mark.parametrize(("server", "carrier"), ROWS)
async def test_a_stranger_at_a_dead_members_address_gets_no_secret_entry_or_stream(
    server: str, carrier: str, tmp_path: Path
) -> None:
    with served_nodes(server, 3, tmp_path) as nodes:
        *_, state = [await node.call() for node in nodes]
        dead, victim, leader = sorted(nodes, key=lambda node: node.id == state["leader"])
        dead.kill()
        stranger = Stranger(carrier)
        taken = await until(lambda: listen_at(dead.port), "the workers of the member have ended")
        with closing(await asyncio.start_server(stranger.serve, sock=taken)):
            await victim.call(b"an entry that the dead member lacks")
            await until(lambda: len(stranger.streams) > 1, "the leader dials the stranger")
            await cause_a_receipt(leader, dead)
            await until(lambda: stranger.call_streams, "the leader dials for the receipt")
            assert not any(stranger.streams)

            stranger.victim, statuses = victim, stranger.statuses
            await until(lambda: 200 in statuses, "the leader learns the victim's run id")
            await cause_a_receipt(leader, dead)
            await until(lambda: 101 in statuses or statuses.count(200) > 3, "it asks again")
            assert 101 not in statuses
        assert dead.identity("n1").secrets[0].encode() not in stranger.heads
        assert LIE.decode() not in leader.output().replace(f'body "{LIE.decode()}"', "quoted")
        await victim.call(b"the cluster still writes")
