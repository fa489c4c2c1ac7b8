"""`Tasks`: a back end of `django.tasks`, with messages in queues and results in the cache.

A record is a `TaskResult` as JSON. A message has the first one, so an evicted result loses no task.

Writes may arrive late, and a worker that was taken for lost may still write. So a result has three
keys: one while it waits or runs, one for a failure and one for a success. A success counts before
all others, and then the record of the latest delivery.
"""

from __future__ import annotations

import json
import logging
import re
import time
import uuid
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Final, TypeAlias

from django.core.exceptions import ImproperlyConfigured
from django.utils import timezone
from django.utils.module_loading import import_string

from rafthttp.contrib.clients import cluster_for
from rafthttp.contrib.django.tasks_api import (
    BaseTaskBackend,
    TaskResultDoesNotExist,
    base,
    normalize_json,
    signals,
)
from rafthttp.contrib.options import (
    split_options,
)
from rafthttp.features.queues import calls
from rafthttp.features.queues.running import claim_room
from rafthttp.raft.errors import ConfigError, EntryTooLargeError, RaftError
from rafthttp.raft.support.durations import seconds_of
from rafthttp.state.expiring import TTL_SECONDS_MAX

Record: TypeAlias = dict[str, Any]

_log: Final = logging.getLogger("rafthttp.contrib.django")

_OPTIONS: Final = ("namespace", "result_ttl", "result_size_max")
_MESSAGE_SIZE_BYTES_MAX: Final = 2 << 20
"""Half of a value in the cache, so that the errors of a result always fit beside its arguments."""
_LEFT_OUT: Final = "<the arguments did not fit into RESULT_SIZE_MAX>"
_SHORT_TRACEBACK_LENGTH: Final = 200
_ENDS: Final = ("FAILED", "SUCCESSFUL")
_TIMES: Final = ("enqueued_at", "started_at", "last_attempted_at", "finished_at")


@dataclass(frozen=True, slots=True, kw_only=True)
class Result(base.TaskResult):  # type: ignore[type-arg]  # only the backport's class is generic
    """A `TaskResult` with a field for its value. Django's class has no public way to set that."""

    value: Any = field(repr=False)

    @property
    def return_value(self) -> Any:
        """What the task has returned. It raises `ValueError` unless the task was successful."""
        _ = super(Result, self).return_value  # with slots, `super()` fails before Python 3.14
        return self.value

    def refresh(self) -> None:
        """Read the result again."""
        self._become(self.task.get_backend().get_result(self.id))

    async def arefresh(self) -> None:
        """Do the same as `refresh`."""
        self._become(await self.task.get_backend().aget_result(self.id))

    def _become(self, other: object) -> None:
        for name in ("status", "errors", "worker_ids", "value", *_TIMES):
            object.__setattr__(self, name, getattr(other, name))


class Tasks(BaseTaskBackend):
    """Django's tasks, kept by the members of a cluster. `manage.py rafthttp_worker` runs them.

        INSTALLED_APPS = [..., "rafthttp.contrib.django"]
        TASKS = {"default": {"BACKEND": "rafthttp.contrib.django.Tasks"}}

    `LOCATION` lists the members. Without it, they are found as the cache finds them.

    `OPTIONS` may have these, in upper or lower case:

    - `NAMESPACE`: keeps projects apart. The queue `mail` is `NAMESPACE/mail`, and the results are
      in the cache's namespace `NAMESPACE/tasks`. It is `django`, or `django/ALIAS` for another
      alias than `default`.
    - `RESULT_TTL`: how long a result is kept after its last change; by default a day.
    - `RESULT_SIZE_MAX`: beyond this size, at first 64 MiB, old results are evicted.
    - The options of the connection, such as `CALL_TIMEOUT`, which all adapters share.

    Raises:
        ImproperlyConfigured: an option is unknown or not valid.
    """

    supports_defer = supports_async_task = supports_get_result = supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        default = "django" if alias == "default" else f"django/{alias}"
        try:
            options, connection = split_options(self.options, _OPTIONS)
            self._prefix = f"{options.get('namespace', default)}/"
            self._ttl = seconds_of(options.get("result_ttl", 86_400), "RESULT_TTL")
            if not 0 < self._ttl <= TTL_SECONDS_MAX:
                raise ConfigError(f"RESULT_TTL must be above 0, and at most {TTL_SECONDS_MAX} s")
            self._cluster = cluster_for(params.get("LOCATION"), **connection)
            self._results = self._cluster.for_results.namespace(
                f"{self._prefix}tasks", size_max=options.get("result_size_max")
            )
        except (ConfigError, TypeError, OverflowError) as error:
            raise ImproperlyConfigured(f"TASKS[{alias!r}]: {error}") from error

    def enqueue(self, task: base.Task[..., Any], args: Any, kwargs: Any) -> base.TaskResult[Any]:
        """Put a task into its queue at once, also within a transaction of the database.

        Raises:
            RaftError: its `outcome` says whether the task may still run.
            QueueFullError: the queue has reached its limit. Nothing was done.
            EntryTooLargeError: the arguments have more than 2 MiB as JSON. Nothing was done.
            ImportError: a worker could not import the task by its function's name.
        """
        self.validate_task(task)
        due = task.run_after
        record: Record = {
            "task": task.module_path,
            "args": normalize_json(args),
            "kwargs": normalize_json(kwargs),
            "id": uuid.uuid4().hex,
            "queue": task.queue_name,
            "priority": int(task.priority),
            "run_after": due and due.isoformat(),
            "enqueued_at": timezone.now().isoformat(),
            "status": "READY",
            "delivery": 0,
            "errors": [],
            "worker_ids": [],
        }
        body = json.dumps(record).encode()
        if len(body) > _MESSAGE_SIZE_BYTES_MAX:
            raise EntryTooLargeError(
                f"{task.module_path} was not enqueued: it has {len(body)} bytes with its arguments,"
                f" and may have {_MESSAGE_SIZE_BYTES_MAX}"
            )
        import_task(task.module_path)
        result = self._result(json.loads(body))
        delay = max(0.0, due.timestamp() - time.time()) if due else 0.0
        queue = self._prefix + task.queue_name
        self._cluster.ask(
            calls.put(queue, body, priority=record["priority"], delay=delay, **claim_room(queue))
        )
        try:
            self._results.add(result.id, body, min(delay + self._ttl, TTL_SECONDS_MAX))
        except RaftError as error:  # if this raised, the caller would enqueue the task again
            _log.warning(
                "task %s is enqueued, but has no result until it runs: %s", result.id, error
            )
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> base.TaskResult[Any]:
        """Return the current result of a task.

        Raises:
            TaskResultDoesNotExist: there is none, or it has expired or was evicted.
            RaftError: the cluster did not answer.
        """
        is_id = re.fullmatch("[0-9a-f]{32}", str(result_id))
        if not (record := is_id and self._load(str(result_id))):
            raise TaskResultDoesNotExist(result_id)
        return self._result(record)

    def _load(self, result_id: str) -> Record | None:
        found = self._results.get_many([result_id, *(f"{result_id}/{end}" for end in _ENDS)])
        records = [json.loads(one) for one in found.values() if one and isinstance(one, bytes)]
        return max(records, key=_rank, default=None)

    def _save(self, record: Record) -> None:
        """Store a record, shortened if it is too large. Its return value is never shortened."""
        try:
            self._store(record)
        except EntryTooLargeError:
            self._store(_shorten(record))

    def _store(self, record: Record) -> None:
        key, body = record["id"], json.dumps(record).encode()
        if record["status"] in _ENDS:  # no earlier record may outlast an evicted end
            self._results.set_many({key: b"", f"{key}/{record['status']}": body}, self._ttl)
        else:
            self._results.set(key, body, self._ttl)

    def _find_task(self, record: Record) -> base.Task[..., Any]:
        """Return a task, or a stand-in with its name, so that a renamed one keeps its results."""
        path = record["task"]
        with suppress(ImportError):
            return import_task(path)

        def stand_in(*_: object, **__: object) -> None:
            raise ImportError(f"{path!r} names no Task that a worker can import")

        stand_in.__module__, _, stand_in.__name__ = path.rpartition(".")
        stand_in.__qualname__ = stand_in.__name__
        return base.task(queue_name=record["queue"], backend=self.alias)(stand_in)

    def _result(self, record: Record) -> base.TaskResult[Any]:
        def moment(name: str) -> datetime | None:
            return datetime.fromisoformat(record[name]) if record.get(name) else None

        task = self._find_task(record).using(
            priority=record["priority"],
            queue_name=record["queue"],
            run_after=moment("run_after"),
            backend=self.alias,
        )
        return Result(
            task=task,
            id=record["id"],
            status=base.TaskResultStatus(record["status"]),
            args=record.get("args", [_LEFT_OUT]),
            kwargs=record.get("kwargs", {}),
            backend=self.alias,
            errors=[base.TaskError(**one) for one in record["errors"]],
            worker_ids=list(record["worker_ids"]),
            value=record.get("value"),
            **{name: moment(name) for name in _TIMES},
        )


def _rank(record: Record) -> tuple[bool, int, bool]:
    return record["status"] == "SUCCESSFUL", record["delivery"], record["status"] == "FAILED"


def _shorten(record: Record) -> Record:
    """Return a record without its arguments, and with only the end of its last error.

    Their keys are removed, because a worker of release 0.6 would call the task with a placeholder.
    """
    shortened = {name: value for name, value in record.items() if name not in ("args", "kwargs")}
    shortened["errors"] = [
        error | {"traceback": "…" + error["traceback"][-_SHORT_TRACEBACK_LENGTH:]}
        for error in record["errors"][-1:]
    ]
    return shortened


def body_prefix(path: str) -> bytes:
    """Return the bytes with which each message of a task begins."""
    return json.dumps({"task": path}).removesuffix("}").encode()


def import_task(path: str) -> base.Task[..., Any]:
    """Return the task with a dotted name, or raise `ImportError`."""
    task = None if "__main__" in path.split(".") else import_string(path)
    if not isinstance(task, base.Task):
        raise ImportError(f"{path!r} names no Task that a worker can import")
    return task
