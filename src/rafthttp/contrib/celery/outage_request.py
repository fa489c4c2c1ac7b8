"""`OutageRequest`: lets a worker's main process end a task while the cluster is away."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from celery.worker import state

from rafthttp.contrib.celery.sequels import continuing
from rafthttp.contrib.celery.task_runs import has_abandoned_tasks

if TYPE_CHECKING:  # the next base class is the request class of the task
    _Request = Any
else:
    _Request = object


class OutageRequest(_Request):  # type: ignore[misc]
    """A mixin for the request class of each task.

    What Celery sends at a timeout, a failure or a revocation continues the task. So it takes the
    outbox, and no full queue refuses it, whichever result back end the task has.
    """

    _postponed: list[Callable[[], None]] | None = None
    """The acknowledgements and rejections that wait for the end of `on_failure`."""

    def revoked(self) -> bool:
        """Return whether the task was revoked or has expired, and store that."""
        with continuing(self):
            return bool(super().revoked())

    def terminate(self, *args: Any, **kwargs: Any) -> None:
        """End the task, and store its revocation."""
        with continuing(self):
            super().terminate(*args, **kwargs)

    def on_timeout(self, soft: bool, timeout: float) -> None:
        """Store the failure after a hard time limit."""
        with continuing(self):
            super().on_timeout(soft, timeout)

    def on_failure(self, exc_info: Any, *args: Any, **options: Any) -> None:
        """Store a failure, and only then end the message. Celery does it the other way round."""
        if has_abandoned_tasks() and not options.get("return_ok"):
            state.task_ready(self)  # the stop returns the message to its queue
            return
        postponed: list[Callable[[], None]] = []
        self._postponed = postponed
        try:
            with continuing(self):
                super().on_failure(exc_info, *args, **options)
        finally:
            self._postponed = None
            for settle in postponed:
                settle()

    def acknowledge(self) -> None:
        """Acknowledge the message, but not before `on_failure` has ended."""
        self._settle_in_turn(super().acknowledge)

    def reject(self, requeue: bool = False) -> None:
        """Reject the message, but not before `on_failure` has ended."""
        self._settle_in_turn(partial(super().reject, requeue=requeue))

    def _settle_in_turn(self, settle: Callable[[], None]) -> None:
        if (postponed := self._postponed) is None:
            settle()
        else:
            postponed.append(settle)
