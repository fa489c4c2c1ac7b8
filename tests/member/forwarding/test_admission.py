"""Admission of commands, in virtual time, in front of a link with a fixed rate."""

import asyncio
from collections import defaultdict

import pytest

from harness.server_simulator.loop import virtual_loop
from harness.suite.sizes import some_quick
from rafthttp.http.outgoing.attempt_limit import AttemptLimit
from rafthttp.member.forwarding.admission import CommandAdmission
from rafthttp.raft.errors import Outcome, OverloadedError, RaftError, TimedOutError

SIZE = 128 << 10


def now():
    return asyncio.get_running_loop().time()


class Link:
    """Serves so many commands a second, also those whose callers have gone, as a log does."""

    def __init__(self, rate, latency=0.002, admissions=None, size=SIZE):
        self.rate, self.latency, self.free_at = rate, latency, 0.0
        self.admissions = admissions or [CommandAdmission(10)]
        self.size, self.sent, self.longest = size, 0, 0.0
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
            return admissions[0].run(self.size, through, admissions[1:], seconds)

        began, end = now(), "stored"
        try:
            await through(self.admissions, timeout)
        except RaftError as error:
            end = type(error), error.outcome
        self.ends[end].append(now() - began)

    async def burst(self, count, timeout=10.0):
        await asyncio.gather(*(self.call(timeout) for _ in range(count)))


@pytest.mark.parametrize("stages", some_quick([1, 3], every=2))
@pytest.mark.parametrize(
    ("rate", "latency", "size"),
    [
        (8, 0.002, SIZE),
        (8, 0.2, SIZE),
        (20, 0.002, SIZE),
        pytest.param(100, 0.002, 20, marks=pytest.mark.wide),
        pytest.param(100, 0.1, 1024, marks=pytest.mark.wide),
    ],
)
def test_ten_times_the_load_is_stored_at_the_full_rate_or_refused_soon(rate, latency, size, stages):
    link, seconds = Link(rate, latency, [CommandAdmission(10) for _ in range(stages)], size), 12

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


def test_a_fast_cluster_is_kept_busy_with_few_large_commands_under_way():
    link = Link(400, size=1 << 20)
    virtual_loop().run(link.burst(400))
    assert max(link.ends.pop("stored")) < 1.05
    assert not link.ends
    assert link.longest * link.rate < 20, "so many MiB were under way"


def test_a_burst_of_short_attempts_is_served_if_it_fits_into_their_calls():
    link = Link(4)

    async def call(number):
        await asyncio.sleep(number / 100)
        deadline = now() + 30
        with AttemptLimit(30, now):
            while now() < deadline:
                began = now()
                try:
                    await link.admissions[0].run(SIZE, lambda *_: link.send(30), None, 1.6)
                    break
                except TimedOutError:
                    assert now() - began < 1, "each attempt still ends in its own time"

    async def main():
        await asyncio.gather(*map(call, range(80)))

    virtual_loop().run(main())
    assert link.sent == 80, "that takes 20 s, twice the member's own timeout"


def test_of_a_burst_that_is_too_large_only_the_end_is_refused():
    link = Link(8)
    virtual_loop().run(link.burst(200))
    assert len(link.ends.pop("stored")) >= 68
    assert list(link.ends) == [(OverloadedError, Outcome.DEFINITE)]


def test_a_refusal_further_on_ends_the_wait_of_the_others():
    async def refuse(*_):
        await asyncio.sleep(0.25)
        raise OverloadedError("by the member")

    async def main():
        admission, began = CommandAdmission(10), now()
        calls = (admission.run(SIZE, refuse, None, 10) for _ in range(100))
        errors = await asyncio.gather(*calls, return_exceptions=True)
        assert {type(error) for error in errors} == {OverloadedError}
        assert now() - began < 1

    virtual_loop().run(main())


def test_an_attempt_is_sent_only_with_enough_time_for_its_answer():
    link = Link(8)
    virtual_loop().run(link.burst(40, timeout=1.6))
    assert set(link.ends) == {"stored", (TimedOutError, Outcome.DEFINITE)}
    assert link.sent == len(link.ends["stored"])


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
    assert link.sent == len(link.ends[TimedOutError, Outcome.UNKNOWN]) == 2
    assert len(link.ends[TimedOutError, Outcome.DEFINITE]) == 48


def test_an_outage_is_no_overload_with_a_short_timeout_either():
    link = Link(100, admissions=[CommandAdmission(1)])

    async def main():
        await link.burst(2, 1)
        link.free_at = now() + 60
        await link.burst(10, 1)

    virtual_loop().run(main())
    assert {end[0] for end in link.ends if end != "stored"} == {TimedOutError}


def test_a_low_limit_of_bytes_refuses_no_burst_of_small_commands():
    link = Link(1000, admissions=[CommandAdmission(10, 100_000)], size=20)
    virtual_loop().run(link.burst(300))
    assert list(link.ends) == ["stored"]


def test_a_cancelled_command_is_not_sent_and_keeps_no_place():
    link = Link(8)

    async def main():
        calls = [asyncio.create_task(link.call()) for _ in range(20)]
        await asyncio.sleep(0.01)
        for call in calls:  # the first two pass their turns to calls that are cancelled, too
            call.cancel()
        await asyncio.gather(*calls, return_exceptions=True)

    virtual_loop().run(main())
    assert link.sent == 2
    assert link.admissions[0].queue_for(SIZE).under_way_bytes == 0


def test_waiting_commands_count_for_the_limit_of_bytes():
    link = Link(8, admissions=[CommandAdmission(10, bytes_max=6 * SIZE)])
    virtual_loop().run(link.burst(10))
    assert len(link.ends["stored"]) == 6
    assert len(link.ends[OverloadedError, Outcome.DEFINITE]) == 4


async def test_several_commands_enter_together_or_not_at_all():
    queue = CommandAdmission(10).queue_for(0)
    assert queue.enter_all([1024] * 60, 0.0)
    assert not queue.enter_all([1024] * 5, 0.0)  # the first window has 64 KiB
    assert (queue.under_way_count, queue.under_way_bytes) == (60, 60 * 1024)
    assert queue.enter_all([1024] * 4, 0.0)
