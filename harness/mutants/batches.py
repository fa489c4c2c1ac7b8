"""Bugs that give a call its neighbour's answer. Only a batch of many calls has them."""

from __future__ import annotations

from typing import Any, Final

from harness.mutants.mutant import ExpectedFailure, Patch
from harness.servers.batch_counts import MANY
from harness.simulator.faults import Faults
from rafthttp.member.forwarding import proposer
from rafthttp.member.forwarding.command_batch import CommandBatch
from rafthttp.member.operations import client_batches


def _swap_last(items: list[Any]) -> list[Any]:
    return items if len(items) < MANY else [*items[:-2], items[-1], items[-2]]


def _swap_callers(patch: Patch, name: str) -> None:
    original = getattr(client_batches, name)

    def with_swapped_callers(*args: Any) -> list[Any]:
        pairs = original(*args)
        callers = _swap_last([caller for _, caller in pairs])
        return [(call, caller) for (call, _), caller in zip(pairs, callers, strict=True)]

    patch.set(client_batches, name, with_swapped_callers)


def writes_get_their_neighbours_answer(patch: Patch) -> None:
    """The last two writes of a clients' batch get each other's answer."""
    _swap_callers(patch, "_add_commands")


def reads_get_their_neighbours_answer(patch: Patch) -> None:
    """The last two reads of a clients' batch get each other's answer."""
    _swap_callers(patch, "_read_at_once")


def retries_send_their_neighbours_command(patch: Patch) -> None:
    """After a failed first attempt, the last two writes of a batch repeat each other's command."""
    original = CommandBatch.repeat

    async def repeat(batch: CommandBatch, position: int, error: Exception) -> Any:
        positions = _swap_last(list(range(len(batch._envelopes))))
        return await original(batch, positions[position], error)

    patch.set(CommandBatch, "repeat", repeat)


def forwarded_commands_get_their_neighbours_answer(patch: Patch) -> None:
    """The leader gives the last two commands of a forwarded batch each other's answer."""
    original = proposer.apply_all

    async def apply_all(raft: Any, commands: proposer.Commands) -> list[Any]:
        return _swap_last(await original(raft, commands))

    patch.set(proposer, "apply_all", apply_all)


BUGS: Final = (
    (writes_get_their_neighbours_answer, None),
    (reads_get_their_neighbours_answer, None),
    (retries_send_their_neighbours_command, None),
    (
        forwarded_commands_get_their_neighbours_answer,
        ExpectedFailure("answers", Faults(), "node", first_seed=9),
    ),
)
"""Bursts of clients must find each. Some also break an invariant of servers without `Client`."""
