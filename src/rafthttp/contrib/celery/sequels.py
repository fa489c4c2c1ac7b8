"""What a running task sends: the next step of a chain, a retry, or the callback of a chord.

If that fails, Celery takes the task for failed, and acknowledges it. So it waits out an outage, and
may exceed the limit of a full queue.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from typing import Final, ParamSpec, TypeVar

from celery import current_task

from rafthttp.raft.errors import EntryTooLargeError, QueueFullError, RaftError
from rafthttp.state.sessions.attempts import NoAccessError

_log: Final = logging.getLogger("rafthttp.contrib.celery")

_PATIENCE_SECONDS: Final = 300.0
_PAUSE_SECONDS: Final = 0.5

_P = ParamSpec("_P")
_T = TypeVar("_T")


def is_in_task() -> bool:
    """Return whether a worker runs a task on this thread."""
    task = current_task.app.current_worker_task if current_task else None
    return task is not None and not task.request.is_eager


def patiently(function: Callable[_P, _T], *args: _P.args, **kwargs: _P.kwargs) -> _T:
    """Return the result of a call. In a task, repeat it during an outage, even if it may double."""
    began = None
    while True:
        try:
            return function(*args, **kwargs)
        except (EntryTooLargeError, QueueFullError, NoAccessError):
            raise
        except RaftError as error:
            if not is_in_task() or (began and time.monotonic() > began + _PATIENCE_SECONDS):
                raise
            if began is None:
                began = time.monotonic()
                _log.warning("a task waits until the cluster answers: %s", error)
        time.sleep(_PAUSE_SECONDS)
