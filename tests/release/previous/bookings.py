"""An application that was written for the previous release, and must run on this one unchanged."""

from fastapi import FastAPI

import rafthttp
from rafthttp import Node, StateMachine, command


class Bookings(StateMachine):
    numbers: dict[str, int]
    count: int

    @command
    def book(self, seat: str) -> int:
        self.count += 1
        self.numbers[seat] = self.count
        return self.count


node = Node(Bookings)
app = node.mount(FastAPI())


@app.post("/book/{seat}")
async def book(seat: str) -> int:
    return await node.call_once(seat, Bookings.book, seat)


@app.post("/read")
async def read() -> dict[str, int]:
    return (await node.read()).numbers


@app.post("/lock")
async def lock() -> int:
    async with node.lock("the lock") as held:
        return held.fence


@app.post("/snapshot")
async def snapshot() -> None:
    await node.raft.snapshot()


@app.post("/lead/{member}")
async def lead(member: str) -> bool:
    """Return whether the member leads. If this node leads instead, it hands over."""
    leader = node.leader.id if node.leader else None
    if leader == node.id != member:
        await node.leadership_transfer(member)
    return leader == member


@app.post("/healthy")
async def healthy() -> bool:
    """Only the new release is asked."""
    return all(server.healthy for server in (await node.overview()).servers)


@app.post("/package")
async def package() -> str:
    return rafthttp.__file__
