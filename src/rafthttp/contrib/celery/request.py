"""`SettlingRequest`: lets a message reach an end where Celery's request would leave it open."""

from __future__ import annotations

import logging
from contextvars import ContextVar
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from billiard.einfo import ExceptionWithTraceback  # type: ignore[attr-defined]
from celery.exceptions import Reject
from celery.signals import task_failure
from kombu.exceptions import EncodeError

from rafthttp.contrib.celery.failures import fail_next_step, fail_task, read_request
from rafthttp.contrib.celery.main_process import store_in_background
from rafthttp.contrib.celery.messages import Message
from rafthttp.contrib.celery.shortening import shorten_text

if TYPE_CHECKING:  # the next base class is the request class of the task
    _Request = Any
else:
    _Request = object

_log: Final = logging.getLogger("rafthttp.contrib.celery")

_EVENT_TEXT_LENGTH_MAX: Final = 32 << 10
"""Celery sends up to 24 events in one message, each with an error and a traceback."""
_FAILING: Final = ContextVar[Message | None]("rafthttp_failing", default=None)
"""The message whose failure Celery is handling."""


class SettlingRequest(_Request):  # type: ignore[misc]
    """A mixin for the request class of each task."""

    def revoked(self) -> bool:
        """Requeue a revoked or expired task whose state cannot be stored."""
        try:
            return bool(super().revoked())
        except Exception as error:  # of the result back end; it would end the worker
            if not isinstance(self.message, Message):
                raise
            _log.exception("the task %.200r was not discarded, and is requeued", self.id)
            self.message.count_error(error)
            return True

    def on_accepted(self, pid: int, time_accepted: float) -> None:
        """Note that the task has begun."""
        if isinstance(self.message, Message):
            self.message.has_begun = True
        super().on_accepted(pid, time_accepted)

    def on_failure(self, exc_info: Any, *args: Any, **options: Any) -> None:
        """Note whether the failure is stored, and count an error that Celery raises."""
        if not isinstance(message := self.message, Message):
            super().on_failure(exc_info, *args, **options)
            return
        error = exc_info.exception
        if isinstance(error, ExceptionWithTraceback):
            error = error.exc
        message.is_failure_stored = bool(options.get("return_ok")) and not isinstance(error, Reject)
        token = _FAILING.set(message)
        try:
            super().on_failure(exc_info, *args, **options)
        except BaseException as escaped:
            _end_after_error(message, escaped)
            raise
        finally:
            _FAILING.reset(token)
        _store_omitted_failure(self, error)

    def send_event(self, type: str, **fields: Any) -> None:  # noqa: A002 - Celery's name
        """Shorten long texts. Celery would keep an event that is too large for ever."""
        for name, value in fields.items():
            if isinstance(value, str):
                fields[name] = shorten_text(value, _EVENT_TEXT_LENGTH_MAX)
        super().send_event(type, **fields)


@task_failure.connect
def _note_stored_failure(**_: Any) -> None:
    """Celery sends this signal after it has stored a failure. Its versions differ in which."""
    if (message := _FAILING.get()) is not None:
        message.is_failure_stored = True


def _end_after_error(message: Message, error: BaseException) -> None:
    """End a task whose failure Celery could not handle. It has run, so it is not requeued."""
    if isinstance(error, Exception) and not isinstance(error, MemoryError):
        message.settle("dead", f"it has run, but a worker could not store its end: {error!r}")
    else:
        message.count_error(error)


def _store_omitted_failure(request: Any, error: BaseException) -> None:
    """Store what Celery omits, where no dead letter leads to a report."""
    app = request.app
    is_covered = request.task.acks_late or request.message.is_failure_stored
    if isinstance(error, EncodeError):
        store_in_background(partial(fail_next_step, app, read_request(app, request.message), error))
    elif isinstance(error, Reject) and not is_covered:  # nothing can requeue it any more
        store_in_background(partial(fail_task, app, read_request(app, request.message), error))
