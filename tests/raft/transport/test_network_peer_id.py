"""An address that leads to another server than the configuration says."""

import pytest

from rafthttp.raft.errors import PeerUnreachableError
from rafthttp.raft.transport.memory import InmemNetwork, MemoryStreamLayer
from rafthttp.raft.transport.network import NetworkTransport
from rafthttp.raft.types import Server


class StreamOfN3:
    peer_id, is_aborted = "n3", False

    def abort(self):
        self.is_aborted = True


async def test_nothing_is_sent_to_it_also_if_the_stream_layer_does_not_check():
    class Layer(MemoryStreamLayer):
        async def dial(self, *_):
            return stream

    stream = StreamOfN3()
    transport = NetworkTransport(Layer(InmemNetwork(), "a:1"))
    with pytest.raises(PeerUnreachableError, match="a:2 leads to n3, not to n2"):
        await transport.identify(Server("n2", "a:2"), 60)
    assert stream.is_aborted
    await transport.close()
