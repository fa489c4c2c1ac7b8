"""Admission of large commands, in virtual time, in front of a link with a fixed rate."""

import asyncio
from collections import defaultdict

import pytest

from harness.server_simulator.loop import virtual_loop
from rafthttp.node.forwarding.admission import Admission
from rafthttp.raft.errors import Outcome, OverloadedError, RaftError, TimedOutError

SIZE = 128 << 10


def now():
    return asyncio.get_running_loop().time()


class Link:
    """Serves so many commands a second, also those whose callers have gone, as a log does."""

    def __init__(self, rate, latency=0.002, admissions=None):
        self.rate, self.latency, self.free_at = rate, latency, 0.0
        self.admissions = admissions or [Admission(10)]
        self.sent, self.longest = 0, 0.0
        self.ends = defaultdict(list)

    async def send(self, seconds):
        self.sent += 1
        self.free_at = max(self.free_at, now()) + 1 / self.rate
        takes = self.free_at + self.latency - now()
        self.longest = max(self.longest, takes)
        await asyncio.sleep(min(takes, seconds))
        if takes > seconds:
            raise TimedOutError("no answer")

    async def call(self, timeout=10.0):
        def through(admissions, seconds):
            if not admissions:
                return self.send(seconds)
            return admissions[0].run(SIZE, seconds, lambda left: through(admissions[1:], left))

        began, end = now(), "stored"
        try:
            await through(self.admissions, timeout)
        except RaftError as error:
            end = type(error), error.outcome
        self.ends[end].append(now() - began)

    async def burst(self, count, timeout=10.0):
        await asyncio.gather(*(self.call(timeout) for _ in range(count)))


@pytest.mark.parametrize("stages", [1, 3])
@pytest.mark.parametrize(("rate", "latency"), [(8, 0.002), (8, 0.2), (20, 0.002)])
def test_ten_times_the_load_is_stored_at_the_full_rate_or_refused_soon(rate, latency, stages):
    link, seconds = Link(rate, latency, [Admission(10) for _ in range(stages)]), 12

    async def main():
        await link.burst(3 * rate)
        link.ends.clear()
        calls = []
        for _ in range(10 * rate * seconds):
            calls.append(asyncio.create_task(link.call()))
            await asyncio.sleep(0.1 / rate)
        ended = now()
        await asyncio.gather(*calls)
        assert now() - ended < 2

    virtual_loop().run(main())
    refused = sorted(link.ends.pop((OverloadedError, Outcome.DEFINITE)))
    assert len(link.ends.pop("stored")) >= 0.95 * rate * seconds
    assert not link.ends
    assert refused[len(refused) * 99 // 100] < 1
    assert link.longest < 1, "a small command would wait so long"


@pytest.mark.parametrize(
    ("rate", "latency", "count", "timeout"),
    [(8, 0.002, 70, 10), (8, 0.002, 400, 60), (1000, 0.3, 1000, 10)],
)
def test_a_burst_that_fits_into_its_timeout_is_served(rate, latency, count, timeout):
    link = Link(rate, latency)
    virtual_loop().run(link.burst(count, timeout))
    assert list(link.ends) == ["stored"]


def test_a_burst_is_served_again_after_an_overload():
    link = Link(8)

    async def main():
        await link.burst(200)
        assert link.ends.pop((OverloadedError, Outcome.DEFINITE))
        await asyncio.sleep(1)
        await link.burst(60)

    virtual_loop().run(main())
    assert list(link.ends) == ["stored"]


def test_an_election_during_a_burst_is_no_overload():
    link = Link(8)

    async def main():
        burst = asyncio.create_task(link.burst(50))
        await asyncio.sleep(2)
        link.free_at += 2
        await burst

    virtual_loop().run(main())
    assert list(link.ends) == ["stored"]


def test_in_an_outage_commands_that_were_not_sent_time_out_as_definite():
    link = Link(0.001)
    virtual_loop().run(link.burst(50))
    assert link.sent == len(link.ends[TimedOutError, Outcome.UNKNOWN]) == 4
    assert len(link.ends[TimedOutError, Outcome.DEFINITE]) == 46


def test_a_cancelled_command_is_not_sent_and_keeps_no_place():
    link = Link(8)

    async def main():
        calls = [asyncio.create_task(link.call()) for _ in range(20)]
        await asyncio.sleep(0.01)
        for call in calls:  # the first four pass their turns to calls that are cancelled, too
            call.cancel()
        await asyncio.gather(*calls, return_exceptions=True)

    virtual_loop().run(main())
    assert link.sent == 4
    assert link.admissions[0].is_idle


def test_waiting_commands_count_for_the_limit_of_bytes():
    link = Link(8, admissions=[Admission(10, bytes_max=6 * SIZE)])
    virtual_loop().run(link.burst(10))
    assert len(link.ends["stored"]) == 6
    assert len(link.ends[OverloadedError, Outcome.DEFINITE]) == 4
