"""Three members, of which the third has drifted: a snapshot in format 1 has changed its state."""

from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field

from harness.archives.applications.common import (
    PORTS,
    eventually,
    make_member,
    run_command,
    serving,
)
from rafthttp import StateMachine, command

ITEMS = 20
"""Format 1 compares only the newest items of a field, so these hide a difference in the first."""


@dataclass
class Show:
    seats: int
    left: int = field(init=False)

    def __post_init__(self):
        self.left = self.seats


class Theatre(StateMachine):
    shows: dict[int, Show]
    additions: int

    @command
    def sell_seats(self) -> None:
        self.shows = {number: Show(10) for number in range(ITEMS)}
        self.shows[0].left -= 7

    @command
    def add(self) -> None:
        self.additions += 1


@asynccontextmanager
async def open_data(_actions):
    async with AsyncExitStack() as stack:
        members = [serving(make_member(Theatre, number), PORTS[number]) for number in range(3)]
        yield Opened([await stack.enter_async_context(member) for member in members])


class Opened:
    def __init__(self, nodes):
        self.nodes = nodes

    async def read(self):
        """Return the seats that are left in each copy."""
        return [(await node.read()).shows[0].left for node in self.nodes]

    async def wait_for_report(self):
        """Write until the leader reports members whose copies differ, and return them."""

        async def find_differing():
            await self.nodes[0].call(Theatre.add)
            healths = [node.health() for node in self.nodes]
            return [name for health in healths if health for name in health.differing]

        for node in self.nodes:
            await node.call(Theatre.add)  # so the snapshots are at different entries
            await node.raft.snapshot()
        return await eventually(find_differing, "a copy is reported")

    async def repair(self):
        await run_command("repair", "--url", f"http://127.0.0.1:{PORTS[2]}", "--from", "n1")
