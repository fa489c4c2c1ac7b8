"""Which commands of a node pass a backlog, while the leader answers none."""

import asyncio
from types import SimpleNamespace

import pytest

from harness.server_simulator.loop import virtual_loop
from rafthttp.member.forwarding.requests import BaseRequests, MemberRequests
from rafthttp.member.forwarding.retries import Retries
from rafthttp.raft.errors import UnknownLeaderError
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


@pytest.mark.parametrize(("size", "small_passes"), [(9, False), (1 << 10, True), (128 << 10, True)])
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


def test_a_member_sends_only_a_window_of_its_workers_commands_and_all_small_ones():
    async def main():
        requests = Unanswered()
        commands = [bytes(1 << 20)] * 20 + [b"renew"] * 100
        calls = asyncio.gather(
            *(MemberRequests.attempt_for_worker(requests, one, 10) for one in commands)
        )
        await asyncio.sleep(1)
        assert requests.sent == commands[:2] + commands[20:]
        requests.answer.set()
        await calls
        assert len(requests.sent) == len(commands)

    virtual_loop().run(main())


@pytest.mark.slow
def test_during_an_election_only_a_window_of_commands_is_repeated():
    class Leaderless(Unanswered):
        async def attempt(self, envelope, timeout):
            self.sent.append(envelope)
            if not self.answer.is_set():
                raise UnknownLeaderError("no leader is known")

    async def main():
        requests = Leaderless()
        commands = [b"%d" % number for number in range(500)]
        calls = asyncio.gather(*(requests.apply(one, None, None, None) for one in commands))
        await asyncio.sleep(2)
        assert len(set(requests.sent)) == 64
        requests.answer.set()
        await calls
        assert len(set(requests.sent)) == len(commands)

    virtual_loop().run(main())
