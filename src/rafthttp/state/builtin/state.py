"""`ClusterState`: what the library itself keeps in the log of an application.

It is a `StateMachine` beside the application's, in the same log and the same snapshots. Its parts
are locks, the runs of jobs, the cache, and `Versions`, which says which rules are active. To add a
part:

1. Write its fields and commands as a `StateMachine` in this folder, and make that a base class of
   `ClusterState`. The rules for commands are those of every `StateMachine`:
   `self.entry.index` is higher for each later entry, and clocks and random numbers come from
   `self.entry`. A command `acquire` is `raft.acquire` in the log, a name that no command of an
   application can have.
2. Use it through `ClusterClient`, which `Node` creates:

       fence, _ = await cluster.call_within(5.0, ClusterState.acquire, name, owner, request, ttl)
       await cluster.wait_until(lambda state: state.is_held(name, fence))

   `call_within` applies a command once on every member, and returns its result. `wait_until` waits
   for a condition on this process's copy, without any request.
"""

from __future__ import annotations

from typing import Final

from rafthttp.state.builtin.cache.state import CacheState
from rafthttp.state.builtin.runs import Runs
from rafthttp.state.encoding.schema import Schema, may_follow
from rafthttp.state.machine import StateMachine, command

SMALL_SAMPLES: Final = 4
"""From this version of `ClusterState` on, a sample of any state takes a bounded amount of work."""
CHECKED_REPLAYS: Final = 6
"""From this version on, results have a checksum of their own (`History`), snapshots have format 3,
members store checksums for their replay, and an activation resets what is new."""


class Versions(StateMachine):
    """The schemas that all members know. Their rules apply to each later entry.

    Attributes:
        schemas: see `Schemas`; empty before the first activation.
    """

    schemas: dict[str, Schema]

    @command
    def activate(self, schemas: dict[str, Schema]) -> None:
        """Let new schemas apply from here on, if they include what is active now."""
        if may_follow(schemas, self.schemas):
            self.schemas = schemas

    @command
    def compare(self, parts: list[list[int]]) -> None:
        """Let each copy add these parts of its state to its checksum (`comparison`)."""


class ClusterState(Runs, CacheState, Versions, prefix="raft."):
    """State of the library, beside the application's."""

    version = 6
    """A release that only has format 1 has version 1, and stops when a later one becomes active.
    From version 3 on, a claim has its time. For version 4, see `SMALL_SAMPLES`. Version 5 has the
    cache. For version 6, see `CHECKED_REPLAYS`."""
