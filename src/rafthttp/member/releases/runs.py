"""List the runs of tasks and jobs that have not ended, for which a drain waits."""

from __future__ import annotations

from typing import Final

from rafthttp.features.cluster_state import ClusterState
from rafthttp.features.feature import shortened
from rafthttp.features.jobs.job import LOCK_PREFIX
from rafthttp.features.queues.arguments import QUEUE_PREFIX

_MESSAGES_NAMED_MAX: Final = 5
"""The text for one task in one process has the numbers of this many messages."""


def list_task_runs(state: ClusterState) -> list[str]:
    """Return words for each `@node.task` that runs in a process, with its messages.

    A process prefetches no such message, so each one that it holds has begun, or is on its way
    back. The runs of a process that has died count until its lease ends.
    """
    runs = []
    for consumer in state.consumers.values():
        numbers_by_task: dict[str, list[int]] = {}
        for message in consumer.held.values():
            if message.queue.startswith(QUEUE_PREFIX):
                task = message.queue.removeprefix(QUEUE_PREFIX)
                numbers_by_task.setdefault(task, []).append(message.number)
        process = shortened(state.claims[consumer.fence].owner)
        runs += [
            f"the task {shortened(task)} ({_name_messages(numbers)}) on {process}"
            for task, numbers in numbers_by_task.items()
        ]
    return sorted(runs)


def list_job_runs(state: ClusterState, *, has_schedule: bool) -> list[str]:
    """Return words for each job that runs: those with a schedule, or those that always run."""
    return sorted(
        f"the job {job.removeprefix(LOCK_PREFIX)} on {shortened(attempt.member)}"
        for job, attempt in state.attempts.items()
        if (attempt.due is not None) is has_schedule
        # The thread of an attempt that has timed out keeps the lock until it returns.
        if attempt.ending in (None, "timed out") and state.is_held(job, attempt.fence)
    )


def _name_messages(numbers: list[int]) -> str:
    if len(numbers) == 1:
        return f"message {numbers[0]}"
    named = ", ".join(map(str, numbers[:_MESSAGES_NAMED_MAX]))
    unnamed_count = len(numbers) - _MESSAGES_NAMED_MAX
    return (
        f"messages {named} and {unnamed_count} more" if unnamed_count > 0 else f"messages {named}"
    )
