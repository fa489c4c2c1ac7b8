"""`FSM.apply_batch`. A state machine that overrides it gets each command as a batch of one."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextvars import ContextVar
from functools import partial, wraps
from typing import Any, Final

from rafthttp import FSM, Log
from rafthttp.deprecation import deprecated

_in_batch: Final[ContextVar[object]] = ContextVar("in_batch", default=None)
"""The state machine whose `apply_batch` is running. That may call its `apply`."""


def apply_batch(fsm: FSM) -> Callable[[Sequence[Log]], Sequence[Any]]:
    """Return the method that every `FSM` inherited."""
    return partial(_apply_each, fsm)


def _apply_each(fsm: FSM, logs: Sequence[Log]) -> Sequence[Any]:
    if _in_batch.get() is not fsm:
        deprecated("FSM.apply_batch", "call apply for each command, and then end_batch")
    token = _in_batch.set(fsm)
    results: list[Any] = []
    try:
        for log in logs:
            try:
                results.append(fsm.apply(log))
            except Exception as error:  # noqa: BLE001 - the result of this command
                results.append(error)
    finally:
        _in_batch.reset(token)
    return results


def adapt(cls: Any) -> None:
    """Let `apply` go through the class's `apply_batch`, which may commit what was applied."""
    if "apply_batch" in vars(cls):
        deprecated(
            f"{cls.__name__}.apply_batch",
            "it now gets one command at a time. Apply each in apply, and commit in end_batch",
        )
    own = cls.apply

    @wraps(own)
    def apply(self: Any, log: Log) -> Any:
        if _in_batch.get() is self:
            return own(self, log)
        token = _in_batch.set(self)
        try:
            (result,) = self.apply_batch((log,))
        finally:
            _in_batch.reset(token)
        if isinstance(result, Exception):
            raise result
        return result

    cls.apply = apply
