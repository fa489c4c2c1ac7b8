"""Calls that wait in an admission queue for as long as it moves, in virtual time."""

import asyncio
import random

import pytest

from harness.clocks.virtual_time import in_virtual_time
from rafthttp.http.outgoing.attempt_limit import AttemptLimit
from rafthttp.member.forwarding.admission import CommandAdmission
from rafthttp.raft.errors import Outcome, OverloadedError, RaftError, TimedOutError

SIZE = 100 << 10
ATTEMPT = 2.0


def now():
    return asyncio.get_running_loop().time()


class Disk:
    """Stores one command after the other, until it `hangs_at`."""

    def __init__(self, seconds_each, hangs_at=float("inf")):
        self.began = now()
        self.seconds_each = seconds_each
        self.hangs_at = self.began + hangs_at
        self.free_at = self.began
        self.sent = []
        self.admission = CommandAdmission(10)
        self.queue = self.admission.queue_for(SIZE)

    @property
    def counts(self):
        return self.queue.under_way_count, self.queue.under_way_bytes, self.queue.waiting_bytes

    async def _store(self, number, seconds):
        assert seconds > 0
        self.sent.append(number)
        self.free_at = max(self.free_at, now()) + self.seconds_each
        await asyncio.sleep(self.free_at - now() if self.free_at <= self.hangs_at else 100)

    async def call(self, number, timeout=10):
        """Return the error or None, and when the call has ended."""
        try:
            with AttemptLimit(timeout, now) as limit:
                limit.outlasts_backlog = True
                await self.admission.run(SIZE, self._store, number, ATTEMPT)
        except RaftError as error:
            return error, now() - self.began
        return None, now() - self.began

    async def burst(self, count):
        return await asyncio.gather(*map(self.call, range(count)))


@pytest.mark.parametrize("seconds_each", [0.05, 0.5, 1])
@in_virtual_time
async def test_a_burst_that_fits_its_timeout_is_stored_in_its_order(seconds_each):
    disk = Disk(seconds_each)
    count = int(7 / seconds_each)
    assert [error for error, _ in await disk.burst(count)] == [None] * count
    assert disk.sent == list(range(count))
    assert disk.counts == (0, 0, 0)


@pytest.mark.parametrize("hangs_at", [0, 1, 3.5])
@in_virtual_time
async def test_a_wait_ends_one_attempt_after_the_last_answer(hangs_at):
    disk = Disk(0.5, hangs_at + 0.01)
    ends = await disk.burst(14)
    unsent = [end for number, end in enumerate(ends) if number not in disk.sent]
    assert unsent
    for error, seconds in unsent:
        assert (type(error), error.outcome) == (TimedOutError, Outcome.DEFINITE)
        assert seconds == pytest.approx(hangs_at + ATTEMPT, abs=0.01)
    assert disk.counts == (0, 0, 0)


@in_virtual_time
async def test_progress_of_a_command_under_way_keeps_the_others_waiting():
    disk = Disk(2.5)
    burst = asyncio.ensure_future(disk.burst(3))
    for _ in range(2):
        await asyncio.sleep(1)
        disk.queue.note_progress(now())
    assert [error for error, _ in await burst] == [None] * 3


@pytest.mark.parametrize("seconds_each", [0.1, 0.5, 1])
@in_virtual_time
async def test_a_command_that_could_not_finish_in_time_is_refused_and_not_sent(seconds_each):
    disk = Disk(seconds_each)
    ends = await disk.burst(int(13 / seconds_each))
    assert max(seconds for _, seconds in ends) <= 10.001
    assert len(disk.sent) >= 7 / seconds_each
    for number, (error, _) in enumerate(ends):
        if number not in disk.sent:
            assert (type(error), error.outcome) == (OverloadedError, Outcome.DEFINITE)


@in_virtual_time
async def test_a_turn_that_comes_too_late_for_slow_commands_is_refused():
    admission = CommandAdmission(10)
    began = now()
    sent_at = []

    async def store(_command, _seconds):
        sent_at.append(now() - began)
        await asyncio.sleep(3.7)

    calls = [admission.run(SIZE, store, None, 10) for _ in range(6)]
    ends = await asyncio.gather(*calls, return_exceptions=True)
    assert max(sent_at) + 3.7 <= 10
    assert [type(end) for end in ends[4:]] == [OverloadedError] * 2


def test_a_lump_of_answers_does_not_make_a_slow_disk_look_fast():
    size = 1 << 10
    queue = CommandAdmission(10).queue_for(size)
    queue.window_bytes_min = 64 * size
    # Two groups of 20 commands each take a second, so the disk stores 40 in a second.
    groups = [step + offset for step in range(6) for offset in (0, 0.3)]
    events = [(began + 1, False, began) for began in groups]
    events += [(began, True, began) for began in groups]
    for at, is_beginning, began in sorted(events):
        queue._note_overload(10, at)  # only then can a sample be shorter than a command
        for _ in range(20):
            if is_beginning:
                assert queue.enter(size, at)
            else:
                queue.finish(size, began, at)
                assert queue._bytes_a_second <= 1.5 * 40 * size


@pytest.mark.parametrize("seed", range(10))
@in_virtual_time
async def test_cancellations_at_any_moment_leave_no_place_taken(seed):
    rng = random.Random(seed)
    disk = Disk(0.25)
    calls = [
        asyncio.ensure_future(disk.call(number, rng.choice([1, 3, 10]))) for number in range(40)
    ]
    finish = disk.queue.finish

    def finish_and_cancel(*arguments):
        """Cancel the next call just before, or just after, it gets its turn."""
        waiting = [call for number, call in enumerate(calls) if number not in disk.sent]
        victims = [call for call in waiting if not call.done()][:1]
        when = rng.choice(["before", "after", "never"])
        for call in victims if when == "before" else ():
            call.cancel()
        finish(*arguments)
        for call in victims if when == "after" else ():
            call.cancel()

    disk.queue.finish = finish_and_cancel
    for call in rng.sample(calls, 10):
        asyncio.get_running_loop().call_later(rng.uniform(0, 4), call.cancel)
    await asyncio.wait(calls)
    assert all(call.cancelled() or call.result() for call in calls)
    assert disk.counts == (0, 0, 0)


@in_virtual_time
async def test_progress_without_any_success_is_an_outage_and_no_overload():
    disk = Disk(0.25, hangs_at=0)

    async def report_progress():
        while True:
            await asyncio.sleep(0.5)
            disk.queue.note_progress(now())  # as a member without a leader does by its errors

    reporting = asyncio.create_task(report_progress())
    ends = await disk.burst(10)
    reporting.cancel()
    assert [type(error) for error, _ in ends[2:]] == [TimedOutError] * 8


@in_virtual_time
async def test_a_burst_may_use_most_of_a_short_timeout():
    disk = Disk(0.005)
    ends = await asyncio.gather(*(disk.call(number, timeout=2) for number in range(360)))
    assert [error for error, _ in ends] == [None] * 360  # they take 1.8 s


@pytest.mark.wide
@in_virtual_time
async def test_a_client_that_is_slow_only_while_it_makes_its_calls_refuses_none():
    disk = Disk(0.02)
    disk.admission.set_of_client()
    calls = []
    for _ in range(150):  # 4,500 calls in 1.5 s, which leave time for 50 answers a second
        calls += [asyncio.ensure_future(disk.call(0)) for _ in range(30)]
        await asyncio.sleep(0.01)
    disk.seconds_each = 0.001
    assert {error for error, _ in await asyncio.gather(*calls)} == {None}
