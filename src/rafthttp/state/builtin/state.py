"""`ClusterState`: what the library itself keeps in the log of an application.

It is a `StateMachine` beside the application's, in the same log and the same snapshots. Its base
classes are the state of each feature, and `Versions`, which says which rules are active. A command
`acquire` is `raft.acquire` in the log, a name that no command of an application can have.
"""

from __future__ import annotations

from typing import Final

from rafthttp.features.cache.state import CacheState
from rafthttp.features.jobs.state import Runs
from rafthttp.features.queues.state import QueueState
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


class ClusterState(QueueState, Runs, CacheState, Versions, prefix="raft."):
    """State of the library, beside the application's."""

    version = 11
    """A release that only has format 1 has version 1, and stops when a later one becomes active.
    From version 3 on, a claim has its time. For version 4, see `SMALL_SAMPLES`. Version 5 has the
    cache. For version 6, see `CHECKED_REPLAYS`. For version 7, see `BY_SIZE` of the cache.
    Version 8 has queues and broadcasts. For version 9, see `LOCAL_READS` of the cache. For
    version 10, see `CHECKED_TASKS`. For version 11, see `ENDINGS_SINCE` of the queues."""
