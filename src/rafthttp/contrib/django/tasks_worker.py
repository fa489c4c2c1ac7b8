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
from typing import Final

from django.db import close_old_connections, connections
from django.utils import timezone

from rafthttp.client.features.queues import ClientConsumer
from rafthttp.contrib.django.tasks_api import base, normalize_json, signals
from rafthttp.contrib.django.tasks_backend import Record, Tasks, body_prefix, import_task
from rafthttp.features.queues.consumer import Delivery
from rafthttp.features.queues.running import running_task
from rafthttp.raft.errors import EntryTooLargeError, RaftError, describe_error, one_line
from rafthttp.raft.support.bounded_log import BoundedLog

_log: Final = logging.getLogger("rafthttp.contrib.django")
_bounded_log: Final = BoundedLog(_log)

_PAUSE_SECONDS: Final = 0.5
_STOP_SECONDS: Final = 20.0
"""After `stop`, a task waits for so long for the end of an outage."""
_REPORT_PAUSE_SECONDS: Final = 10.0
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
        self._is_stopping = False
        self._consumer = ClientConsumer(
            backend._cluster.client, self._inbox.put, ttl=ttl, takes_reports=True
        )

    def stop(self) -> None:
        """Let `run` return once the running tasks have ended. A signal handler may call this."""
        self._is_stopping = True
        self._stops.put(None)

    def run(self) -> None:
        """Run tasks until `stop`."""
        self._consumer.set_prefetch(self._queues, len(self._threads))
        for thread in self._threads:
            thread.start()
        while not self._is_stopping:
            with suppress(Empty):  # a signal that reaches another thread does not end this wait
                self._stops.get(timeout=_PAUSE_SECONDS)
        _log.warning("the worker ends after its running tasks; a second signal interrupts them")
        self._consumer.begin_stop()
        for _ in self._threads:
            self._inbox.put(None)
        for thread in self._threads:
            thread.join()
        self._consumer.close()

    def _work(self) -> None:
        while (delivery := self._inbox.get()) is not None:
            try:
                with running_task(self._limit_patience()):
                    if delivery.is_report:
                        self._take_report(delivery)
                    else:
                        self._take(delivery)
            except _GivenUpError:
                _log.warning("the worker stops without a cluster, so its task will run again")
            except BaseException as error:  # noqa: BLE001 - the thread must go on
                _log.exception(
                    "message %d of %r is a dead letter", delivery.message, delivery.queue
                )
                self._consumer.dead_letter(delivery.number, error=_summary(error))
        connections.close_all()

    def _limit_patience(self) -> Callable[[], bool]:
        """Return the condition for `patiently`. It raises, so that the task does not fail."""
        deadline = math.inf

        def gives_up() -> bool:
            nonlocal deadline
            if self._is_stopping:
                deadline = min(deadline, time.monotonic() + _STOP_SECONDS)
            if time.monotonic() > deadline:
                raise _GivenUpError
            return False

        return gives_up

    def _take_report(self, report: Delivery) -> None:
        """Fail the result of a dead letter, unless it has ended."""
        message = json.loads(report.body)
        try:
            record = message | (self._backend._load(message["id"]) or {})
            if record["status"] not in ("SUCCESSFUL", "FAILED"):
                self._fail_dead_letter(record | {"delivery": report.number}, report.error)
        except EntryTooLargeError:
            raise
        except RaftError as error:
            _bounded_log.warning("a dead letter will be reported later: %s", error)
            self._consumer.retry(report.number, _REPORT_PAUSE_SECONDS)
        else:
            self._consumer.ack(report.number)

    def _fail_dead_letter(self, record: Record, cause: str) -> None:
        close_old_connections()
        try:
            raise RuntimeError(f"the task is a dead letter: {cause}")
        except RuntimeError as error:  # Django logs the exception that is being handled
            self._finish(_with_error(record, error))
        finally:
            close_old_connections()

    def _refuse_if_unknown(self, delivery: Delivery, message: Record) -> bool:
        """Leave a task that this release cannot run to another one. Return whether it did so."""
        path = message["task"]
        prefix = body_prefix(path)
        try:
            import_task(path)
            prefix = b""  # a later error is one of this message alone
            self._backend._result(message)
        except Exception as error:  # noqa: BLE001 - whatever the application's modules raise
            if self._consumer.refuse(delivery, _summary(error), prefix):
                text = "task %r is a dead letter, because no worker could import it for an hour: %s"
            else:
                text = "task %r waits about an hour for a worker that can import it: %s"
            _bounded_log.warning(text, path, _summary(error))
            return True
        return False

    def _take(self, delivery: Delivery) -> None:
        backend = self._backend
        settle = self._consumer.settle
        message = json.loads(delivery.body)
        if self._refuse_if_unknown(delivery, message):
            return None
        record = message | (backend._load(message["id"]) or {})
        if record["status"] == "SUCCESSFUL":  # its worker was lost before it could report that
            return settle(delivery.number, "done")
        if delivery.is_lost or self._is_stopping:
            return settle(delivery.number, "return")
        now = timezone.now().isoformat()
        record |= {"status": "RUNNING", "delivery": delivery.number, "finished_at": None}
        record |= {"started_at": record.get("started_at", now), "last_attempted_at": now}
        record["worker_ids"].append(self.id)
        backend._save(record)
        if delivery.is_lost:  # during an outage
            return settle(delivery.number, "return")  # type: ignore[unreachable]
        close_old_connections()
        try:
            failure = self._call(record)
            settle(delivery.number, "reported" if failure else "done", error=failure)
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
            # Within the handler, so that Django logs the exception.
            self._finish(_with_error(record, error))
            return _summary(error)
        return ""

    def _finish(self, record: Record) -> None:
        record["finished_at"] = timezone.now().isoformat()
        self._backend._save(record)
        try:
            result = self._backend._result(record)
        except Exception as error:  # noqa: BLE001 - the module of a reported task may be broken
            text = "task %r has ended without the signal task_finished: %s"
            _bounded_log.warning(text, record["task"], _summary(error))
        else:
            signals.task_finished.send_robust(type(self._backend), task_result=result)


def _with_error(record: Record, error: BaseException) -> Record:
    """Return the record of a task that has failed with an error."""
    text = "".join(traceback.format_exception(error))
    if len(text) > _TRACEBACK_LENGTH_MAX:
        half = _TRACEBACK_LENGTH_MAX // 2
        text = f"{text[:half]}…{text[-half:]}"
    last = {
        "exception_class_path": f"{type(error).__module__}.{type(error).__qualname__}",
        "traceback": text,
    }
    return record | {"status": "FAILED", "errors": [*record["errors"], last][-_ERRORS_MAX:]}


def _summary(error: BaseException) -> str:
    return one_line(describe_error(error)[:500])
