"""Adapt a Celery worker whose broker is `rafthttp://`."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import cache, partial
from typing import Any, Final

from celery.concurrency import get_implementation
from celery.exceptions import TaskRevokedError
from celery.utils.imports import symbol_by_name
from celery.worker import state
from celery.worker.consumer import Gossip, Mingle

from rafthttp.contrib.celery.outage_request import OutageRequest
from rafthttp.contrib.celery.request import SettlingRequest
from rafthttp.contrib.celery.step import WorkerStep

_log: Final = logging.getLogger("rafthttp.contrib.celery")


def adapt(worker: Any) -> None:
    """Turn on mingle and gossip, and let each message that the worker takes reach an end."""
    Mingle.compatible_transports.add("rafthttp")
    Gossip.compatible_transports.add("rafthttp")
    worker.stats = partial(_as_json, worker.stats)
    worker.app.steps["consumer"].add(WorkerStep)
    # Prefork keeps a task until a process is free. Other pools have a queue of their own.
    has_queue = not get_implementation(worker.pool_cls).uses_semaphore
    for task in worker.app.tasks.values():
        base = symbol_by_name(task.Request)
        task.Request = _guarded(getattr(base, "unguarded", base), has_queue)


def _as_json(stats: Callable[[], dict[str, Any]]) -> dict[str, Any]:
    """Return the reply to `inspect stats` without the transport options that JSON cannot hold."""
    reply = stats()
    if isinstance(broker := reply.get("broker"), dict):
        options = broker["transport_options"].items()
        broker["transport_options"] = {k: v for k, v in options if isinstance(v, str | int | float)}
    return reply


@cache
def _guarded(base: Any, has_queue: bool) -> type:
    class Request(OutageRequest, SettlingRequest, base):  # type: ignore[misc]
        unguarded = base

        def revoked(self) -> bool:
            """Celery asks this before it passes a task to the pool."""
            return self._drop_if_lost() or bool(super().revoked())

        def on_accepted(self, pid: int, time_accepted: float) -> None:
            """A pool within the process calls this just before the task."""
            if has_queue and self._drop_if_lost():
                raise TaskRevokedError(self.id)
            super().on_accepted(pid, time_accepted)

        def on_timeout(self, soft: bool, timeout: float) -> None:
            """Requeue an unacknowledged task, which gevent's pool of Celery 5.5 would keep."""
            try:
                super().on_timeout(soft, timeout)
            finally:
                if has_queue and not soft:
                    self.reject(requeue=True)

        def _drop_if_lost(self) -> bool:
            if not getattr(self.message, "is_lost", False):
                return False
            _log.info("the task %r does not begin here, because it is back in its queue", self.id)
            self.message.channel.basic_ack(self.message.delivery_tag)  # only forgets it
            state.reserved_requests.discard(self)
            if state.requests.get(self.id) is self:  # else this worker has received it again
                del state.requests[self.id]
            return True

    return Request
