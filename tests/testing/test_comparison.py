"""Asking a member for the checksums of its state."""

from types import SimpleNamespace

import pytest

from harness.relays.server import RelayServer
from harness.servers.in_process import address_of, loopback_listener
from rafthttp.http import dial_tcp
from rafthttp.http.outgoing.requests import MemberClient
from rafthttp.http.security.identity import Identity
from rafthttp.raft.errors import PeerUnreachableError
from rafthttp.testing.comparison import NotNowError, states_of


@pytest.mark.parametrize(("status", "error"), [(503, NotNowError), (404, PeerUnreachableError)])
async def test_a_worker_without_its_member_process_is_asked_again(status, error):
    async def serve(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 %d No\r\nContent-Length: 0\r\n\r\n" % status)
        await reader.read()

    listener, worker = loopback_listener(), RelayServer(serve)
    member = SimpleNamespace(id="n1", environment={"RAFTHTTP_ADDRESS": address_of(listener)})
    client = MemberClient("/raft", dial_tcp(), identity=Identity("test", ("a" * 64,)))
    await worker.listen(listener)
    try:
        with pytest.raises(error):
            await states_of(client, member)
    finally:
        await client.close()
        await worker.close()
