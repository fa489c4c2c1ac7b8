"""`IGNORE_EXCEPTIONS`: gives a call a result although the cluster has failed.

A session that only the cache has is never ignored, because a miss would log its user out. Nor is
the removal of any session, because the cached copy would log its user in again.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, Final

from prometheus_client import Counter

from rafthttp.contrib.django.plans import Plan
from rafthttp.features.cache.requests import Request
from rafthttp.raft.errors import EntryTooLargeError, RaftError
from rafthttp.raft.transport.bounded_log import BoundedLog

_log: Final = BoundedLog(logging.getLogger("rafthttp.contrib.django"))

ignored_errors: Final = Counter(
    "raft_cache_ignored_errors", "Failed calls that IGNORE_EXCEPTIONS hid", ["name"], registry=None
)
"""The metric of this process, by namespace. It is in no registry until the application adds it."""


def ignoring(plan: Plan[Any], fallback: Callable[[], object]) -> Plan[Any]:
    """Return the result of a plan, or that of `fallback` if one of its requests fails.

    Errors of the application's own code, such as the function of `get_or_set`, are raised.
    """
    failed: Exception | None = None
    name = ""
    try:
        step = next(plan)
        while True:
            try:
                result = yield step
            except Exception as error:  # noqa: BLE001 - the plan handles or raises it
                if isinstance(step, Request):
                    failed, name = error, step.operation.namespace
                step = plan.throw(error)
            else:
                step = plan.send(result)
    except StopIteration as end:
        return end.value
    except RaftError as error:
        if error is not failed or isinstance(error, EntryTooLargeError):
            raise
        ignored_errors.labels(name).inc()
        _log.warning(
            "A call in the namespace %r failed, and IGNORE_EXCEPTIONS lets the site go on: %s",
            name,
            str(error),
        )
    return fallback()
