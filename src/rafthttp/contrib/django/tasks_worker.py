"""`Worker`: runs the tasks of a `Tasks` back end on threads."""

from __future__ import annotations

import json
import logging
import math
import os
import socket
import time
import traceback
from collections.abc import Callable, Iterable
from contextlib import suppress
from queue import Empty, SimpleQueue
from threading import Thread
from typing import Final, TypeVar

from django.db import close_old_connections, connections
from django.utils import timezone

from rafthttp.contrib.django.tasks_api import base, normalize_json, signals
from rafthttp.contrib.django.tasks_backend import Record, Tasks
from rafthttp.features.queues.client import ClientConsumer
from rafthttp.features.queues.consumer import Delivery
from rafthttp.raft.errors import EntryTooLargeError, RaftError, describe_error, one_line
from rafthttp.raft.transport.bounded_log import BoundedLog

_T = TypeVar("_T")

_log: Final = logging.getLogger("rafthttp.contrib.django")
_bounded_log: Final = BoundedLog(_log)

_UNKNOWN_SECONDS: Final = 5.0
"""A task that this release cannot import is offered again after so long."""
_UNKNOWN_TIMES_MAX: Final = 720
_PAUSE_SECONDS: Final = 0.5
_STOP_SECONDS: Final = 20.0
"""After `stop`, the worker tries for so long to store a result during an outage."""
_ERRORS_MAX: Final = 10
_TRACEBACK_LENGTH_MAX: Final = 16_000


class _GivenUpError(BaseException):
    """The worker stops during an outage."""


class Worker:
    """Holds at most as many tasks as it has threads, so no task waits here while another idles."""

    def __init__(
        self, backend: Tasks, queues: Iterable[str], concurrency: int, ttl: float = 10
    ) -> None:
        self.id = f"{socket.gethostname()[:50]}:{os.getpid()}"
        self._backend = backend
        self._queues = [backend._prefix + name for name in queues]
        self._threads = [Thread(target=self._work, daemon=True) for _ in range(concurrency)]
        self._inbox: SimpleQueue[Delivery | None] = SimpleQueue()
        self._stops: SimpleQueue[None] = SimpleQueue()
        self._stopped_at = math.inf
        self._consumer = ClientConsumer(backend._cluster.client, self._inbox.put, ttl=ttl)

    def stop(self) -> None:
        """Let `run` return once the running tasks have ended. A signal handler may call this."""
        self._stopped_at = time.monotonic()
        self._stops.put(None)

    def run(self) -> None:
        """Run tasks until `stop`."""
        self._consumer.want(self._queues, len(self._threads))
        for thread in self._threads:
            thread.start()
        while self._stopped_at == math.inf:
            with suppress(Empty):  # a signal that reaches another thread does not end this wait
                self._stops.get(timeout=_PAUSE_SECONDS)
        _log.warning("the worker ends after its running tasks; a second signal interrupts them")
        self._consumer.want((), 0)
        for _ in self._threads:
            self._inbox.put(None)
        for thread in self._threads:
            thread.join()
        self._consumer.close()

    def _work(self) -> None:
        while (delivery := self._inbox.get()) is not None:
            try:
                self._take(delivery)
            except _GivenUpError:
                _log.warning("the worker stops without a cluster, so its task will run again")
            except BaseException as error:  # noqa: BLE001 - the thread must go on
                _log.exception(
                    "message %d of %r is a dead letter", delivery.message, delivery.queue
                )
                self._consumer.settle(delivery.number, "dead", error=_summary(error))
        connections.close_all()

    def _take(self, delivery: Delivery) -> None:
        backend, settle, record = self._backend, self._consumer.settle, json.loads(delivery.body)
        path, result_id = record["task"], record["id"]
        try:
            backend._result(record)
        except Exception as error:
            if delivery.times >= _UNKNOWN_TIMES_MAX:
                raise
            text = "task %r waits about an hour for a worker that can import it: %s"
            summary = _summary(error)
            _bounded_log.warning(text, path, summary)
            return settle(delivery.number, "return", _UNKNOWN_SECONDS, summary)
        record = self._insist(lambda: backend._load(result_id)) or record
        if record["status"] == "SUCCESSFUL":  # its worker was lost before it could report that
            return settle(delivery.number, "done")
        if delivery.is_lost or self._stopped_at < math.inf:
            return settle(delivery.number, "return")
        now = timezone.now().isoformat()
        record |= {"status": "RUNNING", "delivery": delivery.number, "finished_at": None}
        record |= {"started_at": record.get("started_at", now), "last_attempted_at": now}
        record["worker_ids"].append(self.id)
        self._insist(lambda: backend._save(record))
        if delivery.is_lost:  # during an outage
            return settle(delivery.number, "return")  # type: ignore[unreachable]
        close_old_connections()
        try:
            failure = self._call(record)
            settle(delivery.number, "dead" if failure else "done", error=failure)
        finally:
            close_old_connections()
        return None

    def _call(self, record: Record) -> str:
        """Run a task, store its result, and return its error if it has one."""
        result = self._backend._result(record)
        signals.task_started.send_robust(type(self._backend), task_result=result)
        context = [base.TaskContext(task_result=result)] if result.task.takes_context else []
        try:
            value = normalize_json(result.task.call(*context, *result.args, **result.kwargs))
            self._finish(record | {"status": "SUCCESSFUL", "value": value})
        except _GivenUpError:
            raise
        except BaseException as error:  # noqa: BLE001 - also `sys.exit` only ends its own task
            text, half = traceback.format_exc(), _TRACEBACK_LENGTH_MAX // 2
            last = {
                "exception_class_path": f"{type(error).__module__}.{type(error).__qualname__}",
                "traceback": text if len(text) <= 2 * half else f"{text[:half]}…{text[-half:]}",
            }
            errors = [*record["errors"], last][-_ERRORS_MAX:]
            # Within the handler, so that Django logs the exception.
            self._finish(record | {"status": "FAILED", "errors": errors})
            return _summary(error)
        return ""

    def _finish(self, record: Record) -> None:
        record["finished_at"] = timezone.now().isoformat()
        self._insist(lambda: self._backend._save(record))
        result = self._backend._result(record)
        signals.task_finished.send_robust(type(self._backend), task_result=result)

    def _insist(self, call: Callable[[], _T]) -> _T:
        """Repeat a call through an outage."""
        began = None
        while True:
            try:
                return call()
            except EntryTooLargeError:
                raise
            except RaftError as error:
                if began is None:
                    began = time.monotonic()
                    _log.warning("a task waits until the cluster answers: %s", error)
                if time.monotonic() > max(began, self._stopped_at) + _STOP_SECONDS:
                    raise _GivenUpError from None
            time.sleep(_PAUSE_SECONDS)


def _summary(error: BaseException) -> str:
    return one_line(describe_error(error)[:500])
