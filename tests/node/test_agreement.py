"""A new release takes effect in a running cluster once every member runs it."""

from pathlib import Path
from typing import Any, ClassVar

import pytest

from harness.servers.typed_nodes import TypedNodes
from harness.waiting import until
from rafthttp import (
    Config,
    Node,
    ReplicaFailedError,
    StateMachine,
    StorageError,
    VersionError,
    command,
)
from rafthttp.node import agreement
from rafthttp.state.builtin.state import ClusterState


class Seats(StateMachine):
    taken: list[str]

    @command
    def book(self, seat: str) -> int:
        self.taken.append(seat)
        return len(self.taken)


class MoreSeats(StateMachine):
    version = 2
    taken: list[str]

    @command
    def book(self, seat: str) -> int:
        self.taken.append(seat.upper() if self.entry.version >= 2 else seat)
        return len(self.taken)

    @command
    def free(self, seat: str) -> int:
        self.taken.remove(seat)
        return len(self.taken)


async def test_a_release_is_active_soon_after_the_last_member_runs_it(tmp_path: Path) -> None:
    async with TypedNodes[Any](tmp_path, Seats) as nodes:
        assert await nodes.running[0].call(Seats.book, "a") == 1
        for number in (0, 1):
            await nodes.stop(number)
            node = await nodes.start(number, MoreSeats)
            assert await node.call(MoreSeats.book, "b") == number + 2
            with pytest.raises(VersionError, match="not all members"):
                await node.call(MoreSeats.free, "a")
        await nodes.stop(2)
        await nodes.start(2, MoreSeats)
        typed = [node._given.typed for node in nodes.running.values()]
        await until(lambda: all(one and not one.rules.differ for one in typed), "it is active")
        for node in nodes.running.values():
            await node.call(MoreSeats.book, "c")
            assert await node.call(MoreSeats.free, "C") == 3
            assert (await node.read()).taken == ["a", "b", "b"]


async def test_a_new_cluster_with_different_programs_calls_nothing(tmp_path, caplog, monkeypatch):
    monkeypatch.setattr(agreement, "_FIRST_INACTIVE_SECONDS", 0.1)
    monkeypatch.setattr(agreement, "_INACTIVE_REMINDER_SECONDS", 0.1)
    nodes = TypedNodes[Any](tmp_path, Seats)
    try:
        first = await nodes.start(0)
        await nodes.start(1, MoreSeats)
        await until(lambda: first.leader, "a leader")
        assert first._typed is not None
        with pytest.raises(VersionError, match="Start the same program on each of them"):
            await first._typed.calls.call(Seats.book, ("a",), {}, 0.5)
        await until(lambda: "runs another program" in caplog.text, "a warning")
        assert "all calls fail" in caplog.text
        assert "uuid4() makes every process another program" in caplog.text
    finally:
        await nodes.close()


class Stock(StateMachine):
    """Counts wrongly on the copies in `wrong`, as with a defect that only shows on one host."""

    wrong: ClassVar[list[StateMachine]] = []
    count: int

    @command
    def add(self, amount: int) -> int:
        self.count += amount + (self in self.wrong)
        return self.count


async def test_a_member_whose_state_differs_is_named_with_the_last_equal_index(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with TypedNodes(tmp_path, Stock) as nodes:
        leader = nodes.running[nodes.leader]
        odd = nodes.running[(nodes.leader + 1) % 3]
        for _ in range(20):
            await leader.call(Stock.add, 1)
        await odd.read()
        equal_until = odd.raft.applied_index
        Stock.wrong.append(odd.state)
        for _ in range(20):
            await leader.call(Stock.add, 1)
        await until(lambda: (health := leader.health()) and health.differing, "a report")
        health = leader.health()
        assert health is not None
        assert not health.healthy
        assert health.differing == {odd.id: equal_until}
        assert f"the state of {odd.id} differs from that of the other members" in caplog.text


@pytest.mark.slow
async def test_a_difference_in_an_old_item_is_reported_after_any_members_snapshot(
    tmp_path: Path,
) -> None:
    async with TypedNodes(tmp_path, Seats) as nodes:
        leader, odd, other = (nodes.running[(nodes.leader + step) % 3] for step in range(3))
        for number in range(50):
            await leader.call(Seats.book, str(number))
        (await odd.read()).taken[3] = "changed"
        await other.read()
        await other.raft.snapshot()
        await until(lambda: (health := leader.health()) and health.differing, "a report")
        assert list(leader.health().differing) == [odd.id]


async def test_a_large_idle_state_is_compared_once_and_again_after_a_command(monkeypatch):
    rounds, sweeps = [], []
    ask_all = agreement.Agreement._ask_all

    async def counted_round(self):
        await ask_all(self)
        rounds.append(self)

    async def long_sweep(self, _):
        await node.call(ClusterState.compare, [])
        await node.raft.snapshot()  # so many entries make one due
        sweeps.append(self)
        return 4 * agreement._SWEEP_ENTRIES

    monkeypatch.setattr(agreement, "_PAUSE_SECONDS", 0.005)
    monkeypatch.setattr(agreement, "_SWEEP_PAUSE_FACTOR", 0)
    monkeypatch.setattr(agreement.Agreement, "_ask_all", counted_round)
    monkeypatch.setattr(agreement.Agreement, "_sweep", long_sweep)
    async with Node(Seats) as node:
        for count in (1, 2):
            await node.call(Seats.book, str(count))
            await node.raft.snapshot()
            await until(lambda count=count: len(sweeps) >= count, "a comparison")
            rounds.clear()
            await until(lambda: len(rounds) >= 10, "further rounds")
            assert len(sweeps) == count


@pytest.mark.slow
async def test_a_leader_whose_state_differs_lets_a_member_of_the_majority_lead(tmp_path):
    async with TypedNodes(tmp_path, Stock) as nodes:
        await nodes.running[0].call(Stock.add, 1)
        odd = nodes.running[nodes.leader]
        others = [node for node in nodes.running.values() if node is not odd]
        Stock.wrong.append(odd.state)
        await odd.call(Stock.add, 1)
        await until(
            lambda: any((health := one.health()) and odd.id in health.differing for one in others),
            "another member leads, and reports the former leader",
        )


@pytest.mark.slow
async def test_a_leader_leads_on_if_the_equal_copies_are_no_quorum(tmp_path, caplog):
    async with TypedNodes(tmp_path, Stock, size=4) as nodes:
        await nodes.running[0].call(Stock.add, 1)
        number = nodes.leader
        await nodes.stop((number + 1) % 4)
        odd = nodes.running[number]
        Stock.wrong.append(odd.state)
        await odd.call(Stock.add, 1)
        await until(lambda: f"the state of {odd.id} differs" in caplog.text, "a report")
        assert "which has the state of most members" not in caplog.text


@pytest.mark.slow
async def test_the_leader_names_the_members_that_hold_up_its_release(tmp_path, caplog, monkeypatch):
    monkeypatch.setattr(agreement, "_INACTIVE_SECONDS", 0.0)
    async with TypedNodes[Any](tmp_path, Seats) as nodes:
        await nodes.running[0].call(Seats.book, "a")
        absent = nodes.running[2].id
        for number in range(3):
            await nodes.stop(number)
        for number in (0, 1):
            await nodes.start(number, MoreSeats)
        await until(lambda: f"{absent} does not answer. Until it is" in caplog.text, "a warning")
        assert "nothing new in it takes effect" in caplog.text


@pytest.mark.parametrize(
    ("owner", "name"),
    [
        (agreement.Agreement, "_ask_all"),
        (agreement.Agreement, "_sweep_when_due"),
        (agreement.FormatChange, "run"),
    ],
)
async def test_an_internal_error_is_logged_and_the_work_goes_on(
    tmp_path, caplog, monkeypatch, owner, name
):
    original, calls = getattr(owner, name), []

    async def fail_once(self):
        calls.append(name)
        if len(calls) == 1:
            raise KeyError("planted")
        await original(self)

    monkeypatch.setattr(owner, name, fail_once)
    async with Node(Seats, data_dir=tmp_path) as node:
        assert await node.call(Seats.book, "a") == 1
        await until(lambda: len(calls) > 1, "another attempt")
    assert caplog.text.count("internal error in") == 1
    assert "KeyError: 'planted'" in caplog.text


@pytest.mark.parametrize("has_older", [False, True], ids=["alone", "behind one that fits"])
async def test_a_snapshot_of_another_release_is_not_reported_as_damage(tmp_path, caplog, has_older):
    config = Config(trailing_logs=0)
    if has_older:
        async with Node(Seats, data_dir=tmp_path, config=config) as node:
            await node.call(Seats.book, "a")
            await node.raft.snapshot()
    async with Node(MoreSeats, data_dir=tmp_path, config=config) as node:
        await until(lambda: node._typed.fsm.rules.is_active("free"), "the release is active")
        await node.call(MoreSeats.book, "b")
        await node.raft.snapshot()
    with pytest.raises(ReplicaFailedError, match="as before; the data are unchanged") as raised:
        await Node(Seats, data_dir=tmp_path, config=config).start()
    assert isinstance(raised.value, StorageError)
    assert "Traceback" not in caplog.text
    async with Node(MoreSeats, data_dir=tmp_path, config=config) as node:
        assert "B" in (await node.read()).taken
