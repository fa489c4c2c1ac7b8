"""When an attempt of 2 s, in a call of 10 s, is given up."""

import asyncio
import random

import pytest

from rafthttp.http.outgoing.attempt_limit import AttemptLimit, find_limit

MB = 1_000_000


class Attempt:
    def __init__(self):
        self.now = 0.0
        self.limit = AttemptLimit(10, lambda: self.now)

    def send(self, size_bytes, sent_by):
        """Return when a request that gets no answer is given up."""
        seconds = self.limit.start(2, size_bytes)
        self.limit.watch_request(lambda: min(sent_by(self.now), size_bytes) if self.now else 0)
        while seconds > 0:
            self.now += seconds
            seconds = self.limit.seconds_to_wait()
        return self.now

    def receive(self, size_bytes, bytes_a_second):
        """Return when the answer is complete or given up."""
        self.limit.start(2, 100)
        while size_bytes > 0 and self.limit.seconds_to_wait() > 0:
            self.now += 0.25
            size_bytes -= bytes_a_second // 4
            self.limit.note_received(bytes_a_second // 4, size_bytes)
        return self.now


@pytest.mark.parametrize("buffered_bytes", [0, 3 * MB, 4 * MB])
def test_bytes_that_buffers_take_at_once_are_no_progress(buffered_bytes):
    assert Attempt().send(4 * MB, lambda _: buffered_bytes) == 2


def test_a_request_that_is_too_slow_for_its_call_leaves_time_for_another_member():
    assert Attempt().send(11 * MB, lambda now: now * MB) == 2
    assert Attempt().send(4 * MB, lambda now: 3 * MB + now * 1000) == 2


def test_an_attempt_ends_two_seconds_after_its_last_byte_and_never_after_its_call():
    rng = random.Random(0)
    for _ in range(100):
        silent_at = rng.uniform(0.5, 5)
        end = Attempt().send(5 * MB, lambda now, last=silent_at: min(now, last) * MB)
        assert silent_at + 1.75 <= end <= silent_at + 2
    assert Attempt().send(9 * MB, lambda now: now * MB) == 10


@pytest.mark.parametrize(("size_bytes", "end"), [(9 * MB, 9), (11 * MB, 2)])
def test_an_answer_goes_on_if_it_can_be_complete_in_time(size_bytes, end):
    assert Attempt().receive(size_bytes, MB) == end


@pytest.mark.parametrize(("bytes_a_second", "end"), [(40_000, 25), (20_000, 2)])
def test_an_answer_without_a_caller_needs_only_the_least_rate(bytes_a_second, end):
    attempt = Attempt()
    attempt.limit.on_receiving = lambda _: None
    assert attempt.receive(MB, bytes_a_second) == end


@pytest.mark.parametrize(("works_until", "end"), [(0, 2), (3, 5), (99, 8)])
def test_a_working_member_keeps_a_large_command_while_a_repetition_still_fits(works_until, end):
    attempt = Attempt()

    def check(limit):
        if attempt.now <= works_until:
            limit.note_member_works()

    attempt.limit.check_member = check
    assert attempt.send(MB, lambda _: MB) == end


async def test_a_task_that_an_attempt_starts_does_not_get_its_limit():
    async def find():
        return find_limit()

    with Attempt().limit as limit:
        assert await find() is limit
        assert await asyncio.create_task(find()) is not limit
    assert find_limit() is not limit
