"""`with_entry` chooses the time and the version that a command or query sees."""

from datetime import UTC, datetime, timedelta, timezone

import pytest

from rafthttp import Node, StateMachine, command, query
from rafthttp.testing import with_entry

PAST = datetime(2001, 2, 3, 4, 5, 6, 789, tzinfo=timezone(timedelta(hours=2)))


class Clock(StateMachine):
    version = 3

    @command
    def tick(self, time: str = "") -> tuple[datetime, int, str]:
        if time == "never":
            raise ValueError(time)
        return self.entry.time, self.entry.version, time

    @query
    def look(self, time: str = "") -> tuple[datetime, int, str]:
        return self.entry.time, self.entry.version, time


@pytest.mark.parametrize("name", ["tick", "look"])
def test_only_the_chosen_call_sees_the_time_and_the_version(name):
    method, began = getattr(Clock(), name), datetime.now(UTC)
    assert with_entry(method, time=PAST, version=1)(time="own") == (PAST, 1, "own")
    for plain in (method, with_entry(method)):
        time, version, _ = plain()
        assert (time >= began, version) == (True, 3)


def test_the_version_returns_after_an_exception():
    clock = Clock()
    with pytest.raises(ValueError, match="never"):
        with_entry(clock.tick, version=1)("never")
    assert clock.tick()[1] == 3


def test_a_time_without_a_zone_is_refused():
    with pytest.raises(ValueError, match="no time zone"):
        with_entry(Clock().tick, time=PAST.replace(tzinfo=None))


async def test_only_a_command_or_query_of_a_test_s_own_object_is_taken():
    async with Node(Clock) as node:
        for method in (Clock.tick, Clock().enqueue, node.state.tick):
            with pytest.raises(TypeError, match="that the test has created"):
                with_entry(method)
