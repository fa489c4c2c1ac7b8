"""Bugs between features and operations. `harness.server_simulator.site` finds them."""

from __future__ import annotations

from typing import Any, Final

from harness.mutants.mutant import ExpectedSite, Patch
from harness.server_simulator.releases import Step
from harness.server_simulator.site import Plan
from rafthttp.features.queues.records import Message
from rafthttp.member.copies import disputes
from rafthttp.state.replica.dispute import Dispute
from rafthttp.state.replica.fsm import TypedFSM


def removals_decide_disputes(patch: Patch) -> None:
    """The usable copies may leave, and the withheld one then counts as a majority."""
    patch.set(disputes, "next_dispute", lambda *_: Dispute())


def tasks_are_compared_by_bytes(patch: Patch) -> None:
    """Equal arguments of a command's task count as different if they share other objects."""
    patch.set(Message, "uncompared", lambda _: ())


def replays_ignore_tasks(patch: Patch) -> None:
    """The check of a replay leaves out what commands have enqueued."""

    def only_as_a_result(fsm: TypedFSM[Any], _index: int) -> bytes:
        tasks = fsm.application._enqueued
        fsm.application._enqueued = []
        return repr(tasks).encode()

    patch.set(TypedFSM, "_cover_tasks", only_as_a_result)


_CARELESS_CANARY: Final = Step(("limit",), "withdrawn", "stop", is_careless=True)
_RENAME: Final = Step(("task",), "together", "crash")

BUGS: Final = (
    (removals_decide_disputes, ExpectedSite("outvoted", Plan(3, (), (_CARELESS_CANARY,)))),
    (
        tasks_are_compared_by_bytes,
        ExpectedSite("false alarm", Plan(3, ("types", "enqueue"), ("restart", "backup"))),
    ),
    (replays_ignore_tasks, ExpectedSite("again", Plan(1, ("enqueue",), (_RENAME,)))),
)
