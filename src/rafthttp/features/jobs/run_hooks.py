"""What this process does around each run of a task or job, for the tools that observe it.

A hook is entered on the event loop, before the function gets its own asyncio task or thread. The
function inherits the hook's context variables, and those that it sets end with it. The hook is left
after a failure has been logged, so the report of an error has what the run has told Sentry.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Protocol

from rafthttp.features import tracing
from rafthttp.features.jobs.call import FunctionCall


class TaskMessage(Protocol):
    """What hooks may read of the `Delivery` for which a task runs."""

    @property
    def message(self) -> int:
        """The number of the message, which is the same in each attempt."""

    @property
    def queue(self) -> str:
        """The name of the task's queue."""

    @property
    def trace(self) -> str:
        """The trace of the sender, or an empty text."""


@dataclass(frozen=True, slots=True)
class FunctionRun:
    """One attempt of a task or job.

    Attributes:
        name: The task or job has this name.
        call: When a hook is left, this has the outcome. The function's error is not raised there.
        delivery: This is None for a job.
    """

    name: str
    call: FunctionCall
    delivery: TaskMessage | None = None


@contextmanager
def _own_sentry_scope() -> Iterator[None]:
    """Give a run its own user, tags and breadcrumbs, if the application has imported Sentry.

    A copy of the context is not enough, because Sentry changes the scope that all copies share.
    """
    isolation_scope = getattr(sys.modules.get("sentry_sdk"), "isolation_scope", None)
    if isolation_scope is None:
        yield
        return
    with isolation_scope() as scope:
        scope.clear_breadcrumbs()
        scope.set_new_propagation_context()  # or all runs of this process would share one trace
        yield


@contextmanager
def _own_span(run: FunctionRun) -> Iterator[None]:
    """Give a run its span, if tracing is on."""
    tracer = tracing.tracer
    if tracer is None:
        span = tracing.NO_SPAN
    elif run.delivery is None:
        span = tracer.trace_job(run.name)
    else:
        span = tracer.trace_task(run.delivery.queue, run.delivery.message, run.delivery.trace)
    with span:
        try:
            yield
        finally:
            if run.call.ending == "timed out":
                span.note_failure(TimeoutError)
            elif run.call.ending == "failed" and run.call.error is not None:
                span.note_failure(type(run.call.error))


@contextmanager
def around_run(run: FunctionRun) -> Iterator[None]:
    """Enter all hooks for a run. A hook must neither raise an exception nor suppress one."""
    with _own_sentry_scope(), _own_span(run):
        yield
