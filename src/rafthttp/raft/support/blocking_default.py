"""The default of `FSM.blocking`, for state machines that had this name before `FSM` did."""

from __future__ import annotations

import inspect
import sys
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, Final

_ASKED_FSM: Final = ContextVar[object]("rafthttp_asked_fsm", default=None)
"""The `__getattr__` of this state machine is looking for `blocking`."""


class FalseByDefault:
    """The value of `FSM.blocking`, which gives way if the application has its own use for the name.

    A plain False would become the default of a dataclass's field, and would hide the attribute of a
    later base class or of `__getattr__`. The annotation stays: pydantic makes a field of it, which
    the snapshots of release 0.8 may hold.
    """

    _base: Any = None
    """The class `FSM`."""

    def __set_name__(self, owner: Any, name: str) -> None:
        if self._base is None:  # a library may copy this object into a subclass
            self._base = owner

    def __get__(self, fsm: Any, owner: Any) -> Any:
        later_bases: Any = super(self._base, owner if fsm is None else fsm)
        with suppress(AttributeError):
            return later_bases.blocking
        if fsm is not None:
            return _ask_getattr(fsm)
        if any(_declares_blocking(cls) for cls in owner.__mro__ if cls is not self._base):
            raise AttributeError(f"the field {owner.__name__}.blocking has no default")
        return False


def _ask_getattr(fsm: Any) -> Any:
    """Return the `blocking` that the state machine's `__getattr__` finds, or else False."""
    if _ASKED_FSM.get() is fsm:  # that of pydantic repeats the normal look-up
        return False
    token = _ASKED_FSM.set(fsm)
    try:
        return fsm.__getattr__("blocking")
    except (AttributeError, KeyError):
        return False
    finally:
        _ASKED_FSM.reset(token)


def _declares_blocking(cls: type) -> bool:
    if sys.version_info >= (3, 14):  # an annotation may name a class that is defined later
        from annotationlib import Format

        annotations = inspect.get_annotations(cls, format=Format.FORWARDREF)
    else:
        annotations = inspect.get_annotations(cls)
    return "blocking" in annotations
