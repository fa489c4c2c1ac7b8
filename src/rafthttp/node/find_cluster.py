"""Ask the listed servers who they are until it is clear which cluster this server belongs to.

`formation.py` has the rules; this module asks, again and again, and knows the time.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Iterable
from typing import Final

from rafthttp.http.layer import Layer
from rafthttp.node.formation import Adopt, AskAgain, Form, Formation, Introduction, Join, Stage
from rafthttp.raft.errors import PeerUnreachableError
from rafthttp.raft.types import ServerAddress, ServerID

ANSWER_SECONDS: Final = 2.0
"""How long to wait for a listed server; the others are asked at the same time."""

PAUSE_SECONDS: Final = 0.25
"""Between two rounds."""

WARN_SECONDS: Final = 10.0
"""A wait for other members is a warning after this time. An ordinary start takes less."""

EMPTY_SECONDS: Final = 3.0
"""How long a server must have answered requests before it calls itself empty. By then its cluster
has dialled it: even without a leader, voters campaign within two timeouts of one second. The time
grows with a longer election timeout."""


async def find_cluster(
    layer: Layer,
    introduction: Callable[[], Introduction],
    dialled_by: Callable[[], Iterable[ServerAddress]],
    on_wait: Callable[[str], None],
) -> Adopt | Join | Form:
    """Return what this server without state has to do, once that is clear.

    Args:
        layer: Asks the others.
        introduction: Returns what this server says of itself at the moment.
        dialled_by: Returns the members that have opened a stream to this server.
        on_wait: Called in every round with what this server waits for.
    """
    formation = Formation()
    while True:
        own = introduction()
        others = {*own.members, *dialled_by()} - {own.address}
        async with asyncio.TaskGroup() as group:
            asked = {at: group.create_task(ask(layer, at)) for at in sorted(others)}
            # Nobody else may ask this server, and it has to know that its own address is served.
            itself = group.create_task(ask(layer, own.address))
        answers = {at: task.result() for at, task in asked.items()}
        step = formation.next_step(introduction(), answers)
        if not isinstance(step, AskAgain):
            return step
        reason = step.reason
        if isinstance(itself.result(), str) and introduction().stage is Stage.STARTING:
            reason += f"; it cannot reach its own address ({itself.result()})"
        on_wait(reason)
        await asyncio.sleep(PAUSE_SECONDS * random.uniform(0.5, 1.5))  # noqa: S311 - no secret


async def ask(layer: Layer, address: ServerAddress) -> Introduction | str:
    """Return what a server says of itself, or in words why it says nothing."""
    try:
        said = await layer.introduce(address, ANSWER_SECONDS)
        if said:
            return Introduction.unpack(said)
    except (PeerUnreachableError, ValueError) as error:
        return str(error)
    # A trusted host without an introduction: a member in Go. Its owner has formed the cluster.
    return Introduction(ServerID(""), address, "", Stage.MEMBER, ())
