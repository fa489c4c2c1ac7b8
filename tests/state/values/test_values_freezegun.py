"""The dates and times of freezegun count as those of their base classes."""

import asyncio
import sys
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from queue import SimpleQueue
from typing import Annotated, Any
from zoneinfo import ZoneInfo

import pytest
from freezegun import freeze_time
from freezegun.api import FakeDate, FakeDatetime
from msgspec import Meta
from pydantic import AwareDatetime, BaseModel, Field

from harness.processes.program import Program
from harness.state.typed_members import Members
from harness.waiting import TIMEOUT_SECONDS
from rafthttp import Client, Node, StateMachine, command
from rafthttp.raft.runtime.clock import LeaseClock
from rafthttp.state.values.checksums import Checksums
from rafthttp.state.values.writer import dump

NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)


@dataclass
class Stay:
    day: date


class Booking(BaseModel):
    end: datetime


class Diary(StateMachine):
    notes: list[Stay | Booking | Any]

    @command
    def note(self, value: Any) -> Any:
        self.notes.append(value)
        return value

    @command
    def extend(self, end: datetime) -> datetime:
        return end + timedelta(hours=1)

    @command
    def now(self) -> datetime:
        return self.entry.time

    @command
    def limit(
        self,
        aware: AwareDatetime,
        zoned: Annotated[datetime, Meta(tz=True)],
        late: Annotated[datetime, Field(ge=NOON)],
    ) -> None:
        pass


MAKERS = {
    "date": lambda day, _: day(2030, 1, 2),
    "naive": lambda _, moment: moment(2030, 1, 2, 3, 4, 5, 6),
    "utc": lambda _, moment: moment(2030, 1, 2, tzinfo=UTC),
    "fold": lambda _, moment: moment(2030, 10, 27, 2, tzinfo=ZoneInfo("Europe/Berlin"), fold=1),
    "local zone": lambda _, moment: moment(2030, 1, 2, tzinfo=UTC).astimezone(),
    "dataclass": lambda day, _: Stay(day(2030, 1, 2)),
    "model": lambda _, moment: Booking(end=moment(2030, 1, 2, tzinfo=UTC)),
    "keys": lambda day, moment: {day(2030, 1, n): moment(2030, 2, n) for n in range(1, 21)},
}


@pytest.mark.parametrize("name", MAKERS)
def test_a_frozen_value_is_sent_stored_and_compared_as_the_real_one(name, caplog):
    real = MAKERS[name](date, datetime)
    frozen = MAKERS[name](FakeDate, FakeDatetime)
    members = Members(Diary)
    table = members.first.fsm.rules.of[""].compared
    assert repr(members.call(Diary.note, frozen)) == repr(real)
    assert dump(table, frozen) == dump(table, real)
    assert Checksums(table).of(frozen) == Checksums(table).of(real)
    members.first.state.notes = [frozen]
    assert repr(members.first.restarted().state.notes) == repr([real])
    assert not caplog.records


@pytest.mark.wide
def test_limits_apply_to_frozen_times():
    members = Members(Diary)
    with freeze_time(NOON):
        now = datetime.now(UTC)
        members.call(Diary.limit, now, now, now)
        with pytest.raises(TypeError, match="greater than or equal"):
            members.call(Diary.limit, now, now, now - timedelta(seconds=1))


@pytest.mark.slow
async def test_a_node_serves_calls_tasks_and_the_cache_in_frozen_time():
    node = Node(Diary)
    received = asyncio.Queue()

    @node.task
    async def remind(end: datetime, stay: Stay) -> None:
        received.put_nowait((end, stay))

    with freeze_time(NOON, real_asyncio=True) as clock:
        async with node, asyncio.timeout(TIMEOUT_SECONDS):
            assert await node.call(Diary.now) == NOON
            for same in (NOON, datetime.now(UTC)):
                assert await node.call_once("key", Diary.extend, same) == NOON.replace(hour=13)
            await node.enqueue(remind, datetime.now(UTC), Stay(datetime.now(UTC).date()))
            assert await received.get() == (NOON, Stay(date(2030, 1, 1)))
            await node.cache.set("seat", "ada", ttl=60)
            clock.tick(59)
            assert await node.cache.get("seat") == "ada"
            clock.tick(2)
            assert await node.cache.get("seat") is None


@pytest.mark.slow
def test_a_leap_of_the_frozen_clock_is_not_logged_as_a_blocked_loop(caplog):
    async def leap():
        async with Node(Diary) as node:
            await node.call(Diary.now)
            with freeze_time(NOON):
                caplog.clear()
                assert await node.call(Diary.now) == NOON
                assert "was blocked" not in caplog.text

    asyncio.run(leap())  # the leap would also end the time limit of an async test


@pytest.mark.slow
def test_the_timers_of_a_member_on_a_thread_run_during_and_after_a_frozen_time():
    node = Node(Diary)
    received = SimpleQueue()

    @node.task
    async def remind(end: datetime) -> None:
        await asyncio.sleep(0.001)
        received.put(end)

    with node, Client(node) as client:
        client.call(Diary.now)
        with freeze_time("2020-01-01"):
            client.enqueue(remind, datetime.now(UTC))
            assert received.get(timeout=TIMEOUT_SECONDS) == datetime(2020, 1, 1, tzinfo=UTC)
        client.enqueue(remind, NOON)
        assert received.get(timeout=TIMEOUT_SECONDS) == NOON


@pytest.mark.slow
def test_a_tick_ends_the_timers_of_a_member_on_a_thread():
    node = Node(Diary)
    received = SimpleQueue()

    @node.task
    async def set_alarm() -> None:
        asyncio.get_running_loop().call_later(3600, received.put, "rings")
        received.put("set")

    with node, Client(node) as client:
        with freeze_time(NOON) as clock:
            client.enqueue(set_alarm)
            assert received.get(timeout=TIMEOUT_SECONDS) == "set"
            clock.tick(3600)
            # The tick also ends the worker's lease, so the task may run again.
            while received.get(timeout=TIMEOUT_SECONDS) != "rings":
                pass
        with client.lock("desk", timeout=TIMEOUT_SECONDS):
            assert client.cache.incr("visits") == 1


@pytest.mark.slow
def test_the_clock_of_leases_does_not_go_back_when_a_frozen_time_ends():
    clock = LeaseClock(loop_ns=lambda: 0)
    with freeze_time(NOON):
        granted_ns = clock.fresh_ns()
    assert clock.fresh_ns() >= granted_ns


FIRST_USE = """
from __future__ import annotations
from freezegun import freeze_time

freezer = freeze_time("2030-01-01", real_asyncio=True)
freezer.start()

from dataclasses import dataclass
from datetime import UTC, date, datetime
from rafthttp import Client, Node, StateMachine, command

@dataclass
class Stay:
    day: date

class Diary(StateMachine):
    last: datetime | None = None

    @command
    def note(self, end: datetime | None, stay: Stay) -> tuple[datetime, date]:
        self.last = self.entry.time
        return end, stay.day

def use():
    with node, Client(node) as client:
        print(client.call(Diary.note, datetime(2030, 1, 1), Stay(date(2030, 1, 2))))
        print(client.call(Diary.note, "2030-01-01T00:00:00", {"day": "2030-01-02"}))
        with client.lock("desk"):
            assert client.lock_holder("desk").since.tzinfo is UTC

node = Node(Diary)
use()
freezer.stop()
use()
"""


@pytest.mark.wide
def test_imports_and_annotations_of_a_frozen_time_work_during_and_after_it(tmp_path):
    program = tmp_path / "diary.py"
    program.write_text(FIRST_USE)
    output = Program.check_output([sys.executable, program], text=True, timeout=TIMEOUT_SECONDS)
    assert output.splitlines() == 4 * [
        "(datetime.datetime(2030, 1, 1, 0, 0), datetime.date(2030, 1, 2))"
    ]
