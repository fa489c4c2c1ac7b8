"""Which commands of a node pass a backlog, while the leader answers none."""

import asyncio
from types import SimpleNamespace

import pytest

from harness.server_simulator.loop import virtual_loop
from rafthttp.node.forwarding.requests import BaseRequests
from rafthttp.node.forwarding.retries import Retries
from rafthttp.state.builtin_client import ClusterClient
from rafthttp.state.sessions.attempts import IS_URGENT


class Unanswered(BaseRequests):
    def __init__(self):
        retries = Retries(lambda: False, asyncio.Event().wait)
        super().__init__(
            retries, command_size_bytes_max=1 << 20, sessions=False, timeout=10, ends_reads=bool
        )
        self.sent, self.answer = [], asyncio.Event()

    async def attempt(self, envelope, timeout):
        self.sent.append(envelope)
        await self.answer.wait()

    def _attempt_read(self, timeout):
        raise NotImplementedError


@pytest.mark.parametrize(("size", "small_passes"), [(4 << 10, False), (128 << 10, True)])
def test_a_renewal_passes_any_backlog_and_a_small_command_passes_large_ones(size, small_passes):
    async def main():
        requests, value = Unanswered(), bytes(size)

        def apply(command):
            return requests.apply(command, None, None, None)

        async def renew():
            cluster = SimpleNamespace(calls=SimpleNamespace(call=lambda *_: apply(b"renew")))
            await ClusterClient.call_within(cluster, 1, None)
            assert not IS_URGENT.get()

        calls = asyncio.gather(*(apply(value) for _ in range(400)), apply(b"small"), renew())
        await asyncio.sleep(1)
        assert sum(map(len, requests.sent)) < 1100 << 10
        assert requests.sent[-1].endswith(b"renew")
        assert requests.sent[-2].endswith(b"small") is small_passes
        requests.answer.set()
        await calls
        assert len(requests.sent) == 402

    virtual_loop().run(main())
