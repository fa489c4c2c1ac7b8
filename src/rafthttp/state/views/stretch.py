"""`Stretch`: a run of a reader's code in which all values must be from one state.

On an event loop, it is one task's code between two `await`s. On a thread, it is one call.
"""

import asyncio
import threading
import weakref
from collections.abc import Callable
from contextvars import ContextVar
from types import FrameType
from typing import Any, Final

from rafthttp.interpreter.frames import callers, module_of, release_if_ended

_POOLS: Final = ("concurrent.futures.thread", "asgiref.sync")
"""A context may outlast their calls: `run_in_executor` gives a call no context of its own, and
asgiref copies it back to the caller. So the end of a frame of these modules also ends a call."""


class Stretch:
    """Only its identity counts.

    Attributes:
        key: stands for it in a dictionary, and is dead some time after its end.
        thread: the id of the thread on which it runs.
        frame: of the pool's function that has made the call, if that is one of `_POOLS`.
    """

    __slots__ = ("__weakref__", "frame", "key", "thread")

    def __init__(self, frame: FrameType | None = None) -> None:
        self.frame = frame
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
"""anyio and `asyncio.to_thread` give each call a copy of its caller's context."""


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
    if stretch is None or not _is_running_here(stretch):
        stretch = Stretch(next((one for one in callers() if module_of(one) in _POOLS), None))
        _call.set(stretch)
    return stretch


def _is_running_here(call: Stretch) -> bool:
    if call.thread != threading.get_ident():  # the caller's context was copied
        return False
    return call.frame is None or not release_if_ended(call.frame)
