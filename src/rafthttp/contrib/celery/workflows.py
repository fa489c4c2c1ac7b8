"""Fail the tasks of a workflow that will never be sent, because an earlier one has failed.

Celery fails the plain steps of a chain. It leaves those within a group or a chord pending, and also
a chord that waits for a failed chord.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from celery import states
from celery.app.task import Context


class _Unsent(NamedTuple):
    """The options of a task, and whether it can be a part of a chord that has begun."""

    options: dict[str, Any]
    may_be_awaited: bool


def nested_steps(request: Any) -> list[Any]:
    """Return the groups and chords that follow a task in its chain."""
    return [step for step in getattr(request, "chain", None) or () if step.get("subtask_type")]


def fail_results(backend: Any, steps: Iterable[Any], error: BaseException) -> None:
    """Store a failure for each task in some signatures, unless it has a final state."""
    for task in _find_tasks(steps):
        task_id = task.options["task_id"]
        if backend.get_state(task_id) not in states.READY_STATES:
            backend.store_result(task_id, error, states.FAILURE, request=Context(id=task_id))


def fail_parts(backend: Any, steps: Iterable[Any], error: BaseException) -> None:
    """Tell the chords that wait for these tasks. The back end must count each part only once."""
    for options, may_be_awaited in _find_tasks(steps):
        if may_be_awaited and options.get("chord"):
            part = Context(options, id=options["task_id"], group=options.get("group_id"))
            backend.on_chord_part_return(part, states.FAILURE, error)


def drop_outer_errbacks(callback: Any) -> None:
    """Take from a chord's callback the error callbacks that an enclosing chord will call.

    Celery links them to both, because with its back ends the enclosing chord never ends.
    """
    outer_errbacks: list[Any] = []
    for options, may_be_awaited in _find_tasks([callback]):
        if may_be_awaited and options.get("chord"):
            outer_errbacks += _list_errbacks(options["chord"])
    if outer_errbacks:
        own = [errback for errback in _list_errbacks(callback) if errback not in outer_errbacks]
        callback.set(link_error=own)


def _list_errbacks(step: Any) -> list[Any]:
    errbacks = step["options"].get("link_error") or []
    return [errbacks] if isinstance(errbacks, dict) else list(errbacks)


def _find_tasks(steps: Any, may_be_awaited: bool = True) -> Iterator[_Unsent]:
    for step in [steps] if isinstance(steps, dict) else steps or ():
        kind = step.get("subtask_type")
        options = step.get("options") or {}
        if kind in ("group", "chain"):
            yield from _find_tasks(step["kwargs"]["tasks"], may_be_awaited)
        elif kind == "chord":
            yield from _find_tasks(step["kwargs"]["header"], may_be_awaited=False)
            yield from _find_tasks(step["kwargs"]["body"], may_be_awaited)
        elif options.get("task_id"):
            yield _Unsent(options, may_be_awaited)
        yield from _find_tasks(options.get("chain"), may_be_awaited)
