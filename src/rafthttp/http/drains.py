"""The answers about a drain, which lets no task or job begin before and during a pause."""

from __future__ import annotations

from typing import Final

import msgspec

DRAIN_SECONDS: Final = 60.0
"""By default, a drain waits this long for running tasks and jobs."""

AFTER_DRAIN: Final = "after-drain "
"""With a drain's index, this is the body of a `release.pause` that needs that drain to go on."""


class DrainProgress(msgspec.Struct, frozen=True):
    """The answer to `release.drain`.

    Attributes:
        index: The drain's log index. The next request names it, and so begins no other drain.
        runs: These words name the tasks, and the jobs with a schedule, that still run.
        endless_runs: These name the running jobs without a schedule, which may never return.
    """

    index: int
    runs: list[str]
    endless_runs: list[str]


class DrainedPause(msgspec.Struct, frozen=True):
    """The result of `Administrator.drain_release`. The cluster is paused.

    Attributes:
        lines: These sentences say what was done, and what comes next.
        unfinished_runs: These words name the tasks and jobs that have not ended in time. A
            deployment interrupts them. Jobs without a schedule are named only in `lines`.
    """

    lines: list[str]
    unfinished_runs: list[str]
