"""An application that makes bursts of commands, for `TestCluster`."""

import asyncio
from typing import Final

from fastapi import FastAPI

from rafthttp import Node, StateMachine, command

CALL_SECONDS: Final = 600
"""A whole burst fits into this timeout, also on a busy machine."""


class Sizes(StateMachine):
    """Counts the bytes of its commands."""

    total: int

    @command
    def add(self, value: bytes) -> None:
        """Count a value."""
        self.total += len(value)


node: Final = Node(Sizes, timeout=CALL_SECONDS)
app: Final = node.mount(FastAPI())


@app.post("/burst")
async def burst(count: int, size: int) -> int:
    """Call so many commands at once, and return the total."""
    value = bytes(size)
    await asyncio.gather(*(node.call(Sizes.add, value) for _ in range(count)))
    return (await node.read()).total


@app.get("/applied")
async def applied() -> int:
    """Return the total that this member has applied so far."""
    return node.state.total
