"""The leader removes claims that are no longer renewed, also if no member waits for their lock.

A member that waits for a lock does this itself (`leases`). A client has no copy of the state to
watch, and a caller with a short timeout gives up before it has counted one ttl.

The rule is that of `leases`, and is safe on any member: count one ttl from when a renewal was seen,
and name that renewal. Only a leader counts, because without a leader no process can renew.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from rafthttp.raft.errors import RaftError
from rafthttp.state.cluster import ClusterState
from rafthttp.state.cluster_client import ClusterClient
from rafthttp.state.leases import Silence
from rafthttp.state.lock_keeper import read_clock

_LOOK_SECONDS: Final = 0.25
"""Between two looks at the claims. A claim is removed at most twice as much later than its ttl."""

_EXPIRE_SECONDS: Final = 2.0
"""For one attempt to remove a claim; more than an election takes."""


async def remove_abandoned_claims(cluster: ClusterClient, is_leader: Callable[[], bool]) -> None:
    """Remove each claim that was not renewed for its ttl while this member led, until cancelled."""
    silences: dict[int, Silence] = {}
    counted, looked_at = 0.0, read_clock()
    while True:
        await cluster.wait_until(lambda state: state.claims)
        claims = dict(cluster.state.claims) if is_leader() else {}
        seen = [(fence, claim.renewed, claim.ttl) for fence, claim in claims.items()]
        now = read_clock()  # later than every renewal that was seen
        # While this process stood still, no renewal could arrive. That time does not count.
        counted, looked_at = counted + min(now - looked_at, 2 * _LOOK_SECONDS), now
        before, silences = silences, {}
        async with asyncio.TaskGroup() as calls:
            for fence, renewed, ttl in seen:
                silence = before.get(fence)
                if silence is None or silence.renewed != renewed:
                    silence = Silence(renewed, counted)
                elif counted - silence.since >= ttl:
                    calls.create_task(_expire(cluster, fence, silence.renewed))
                silences[fence] = silence
        await asyncio.sleep(_LOOK_SECONDS)


async def _expire(cluster: ClusterClient, fence: int, renewed: int) -> None:
    with suppress(RaftError):  # the next look finds the claim again
        await cluster.call_within(_EXPIRE_SECONDS, ClusterState.expire, fence, renewed)
