"""Look for a second cluster, while a server is the only voter although its list has others.

That is so after a restore or a recovery. Raft dials nobody then, so it would not notice that the
listed servers have kept their old data, or were restored or recovered, too.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from rafthttp.http.layer import Layer
from rafthttp.node.find_cluster import PAUSE_SECONDS, ask
from rafthttp.node.formation import Introduction, Stage
from rafthttp.raft.raft import Raft
from rafthttp.raft.types import ServerAddress

_ANNOUNCE_SECONDS: Final = 2.0


def is_only_voter(raft: Raft) -> bool:
    """Return whether this server commits entries without any other."""
    return [server.id for server in raft.get_configuration().configuration.voters] == [raft.id]


async def wait_until_empty(
    layer: Layer, others: Sequence[ServerAddress], on_wait: Callable[[str], None]
) -> None:
    """Wait until all other listed servers answer that they have no state.

    A majority would not do: two restored servers could count the same empty one.
    Nor would one round: a server could join another cluster after its answer. Two rounds with the
    same disks show that all were empty at one moment (`harness/formation/restoring.py`).
    """
    before = None
    while True:
        answers = await _ask_all(layer, others)
        disks = [answer.directory_id for answer in answers if not isinstance(answer, str)]
        if obstacles := _not_empty(others, answers):
            before = None
            on_wait(
                "it was restored from a backup, and leads once all other listed servers run with"
                f" empty data directories. It waits for {', '.join(obstacles)}"
            )
            await asyncio.sleep(PAUSE_SECONDS)
        elif disks == before:
            return
        else:
            before = disks


async def announce(raft: Raft, layer: Layer, others: Sequence[ServerAddress]) -> None:
    """Ask the others until one has a vote. A member of another cluster then reports a conflict."""
    while is_only_voter(raft):
        await _ask_all(layer, others)
        await asyncio.sleep(_ANNOUNCE_SECONDS)


async def _ask_all(layer: Layer, others: Sequence[ServerAddress]) -> list[Introduction | str]:
    return await asyncio.gather(*(ask(layer, address) for address in others))


def _not_empty(others: Sequence[ServerAddress], answers: list[Introduction | str]) -> list[str]:
    """Return the servers that may have state, each with the reason."""
    return [
        f"{address} ({answer if isinstance(answer, str) else 'it has data'})"
        for address, answer in zip(others, answers, strict=True)
        # A member in Go has no directory id, and cannot say whether it has state.
        if isinstance(answer, str) or (answer.stage is Stage.MEMBER and answer.directory_id)
    ]
