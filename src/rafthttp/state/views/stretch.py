"""`Stretch`: a run of a reader's code in which all values must be from one state.

On an event loop, it is one task's code between two `await`s. On a thread, it is one call.
"""

import asyncio
import threading
import weakref
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final


class Stretch:
    """Only its identity counts.

    Attributes:
        key: stands for it in a dictionary, and is dead some time after its end.
        thread: the id of the thread on which it runs.
    """

    __slots__ = ("__weakref__", "key", "thread")

    def __init__(self) -> None:
        self.key = weakref.ref(self)
        self.thread = threading.get_ident()


class _Steps(threading.local):
    """The stretches of the tasks that have just run on this thread's event loop."""

    def __init__(self) -> None:
        self.loop: asyncio.AbstractEventLoop | None = None
        self.stretches: dict[asyncio.Task[Any] | None, Stretch] = {}

    def end(self) -> None:
        self.loop = None
        self.stretches.clear()


_steps: Final = _Steps()

_call: Final = ContextVar[Stretch]("rafthttp_stretch")
"""The pools of asyncio, anyio and asgiref give each call a copy of its caller's context."""


def find_stretch() -> Stretch:
    """Return the stretch of the code that is running."""
    try:
        task = asyncio.current_task()
    except RuntimeError:
        return _find_call()
    loop = asyncio.get_running_loop()
    if _steps.loop is not loop:
        _steps.end()  # another loop may have stopped before its callback
        _steps.loop = loop
        # A task that is running now resumes only after this callback.
        loop.call_soon(_steps.end)
    stretches = _steps.stretches
    if (stretch := stretches.get(task)) is None:
        stretch = stretches[task] = Stretch()
    return stretch


def run_in_stretch(stretch: Stretch, function: Callable[[], Any]) -> Any:
    """Call a function as a part of a stretch. Do this in a new context."""
    _call.set(stretch)
    return function()


def _find_call() -> Stretch:
    stretch = _call.get(None)
    if stretch is None or stretch.thread != threading.get_ident():  # the caller's was copied
        stretch = Stretch()
        _call.set(stretch)
    return stretch
