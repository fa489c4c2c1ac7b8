"""A new release takes effect in a running cluster once every member runs it."""

from pathlib import Path
from typing import Any, ClassVar

import pytest

from harness.servers.typed_nodes import TypedNodes
from harness.waiting import until
from rafthttp import StateMachine, VersionError, command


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


async def test_a_new_cluster_with_different_programs_calls_nothing(tmp_path: Path) -> None:
    nodes = TypedNodes[Any](tmp_path, Seats)
    try:
        first = await nodes.start(0)
        await nodes.start(1, MoreSeats)
        await until(lambda: first.leader, "a leader")
        assert first._typed is not None
        with pytest.raises(VersionError, match="Start the same program on each of them"):
            await first._typed.calls.call(Seats.book, ("a",), {}, 0.5)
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
