"""`ThreadCall`: runs a blocking function of the application on a thread of its own."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from contextvars import ContextVar, copy_context
from typing import Any, Final, TypeAlias

_Start: TypeAlias = tuple[threading.Thread, asyncio.AbstractEventLoop]
_start: Final[ContextVar[_Start | None]] = ContextVar("rafthttp_thread_call", default=None)
"""The thread is noted, too, because other threads and tasks may inherit its context."""


def find_starting_loop() -> asyncio.AbstractEventLoop | None:
    """Return the event loop whose `ThreadCall` has started this thread, or None."""
    start = _start.get()
    if start is None:
        return None
    thread, loop = start
    return loop if thread is threading.current_thread() else None


class ThreadCall:
    """One function on its thread, with the caller's context variables.

    It does not use the event loop's executor: jobs that run for ever would take all its threads.

    Args:
        function: Nothing can cancel it.
        on_end: Is called once, on any thread, when the function has ended or has got no thread.
        on_late_error: Gets what the function raises after `run` was cancelled.
    """

    def __init__(
        self,
        function: Callable[[], Any],
        on_end: Callable[[], None],
        on_late_error: Callable[[BaseException], None],
    ) -> None:
        self._function = function
        self._on_end = on_end
        self._on_late_error = on_late_error
        self._ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._result: Any = None
        self._error: BaseException | None = None

    async def run(self, thread_name: str) -> Any:
        """Return or raise what the function does. Raise `RuntimeError` if there is no thread."""
        context = copy_context()
        try:
            threading.Thread(target=context.run, args=(self._work,), name=thread_name).start()
        except RuntimeError:
            self._on_end()
            raise
        try:
            await self._ended
        except asyncio.CancelledError:
            if not self._ended.cancelled():
                self._report()
            raise
        if self._error is not None:
            raise self._error  # a future would not carry every exception
        return self._result

    def _work(self) -> None:
        _start.set((threading.current_thread(), self._ended.get_loop()))
        try:
            self._result = self._function()
        except BaseException as error:  # noqa: BLE001 - raised by `run`, or logged
            self._error = error
        self._on_end()
        try:
            self._ended.get_loop().call_soon_threadsafe(self._end)
        except RuntimeError:  # the event loop has ended
            self._report()

    def _end(self) -> None:
        if self._ended.cancelled():
            self._report()
        else:
            self._ended.set_result(None)

    def _report(self) -> None:
        if self._error is not None:
            self._on_late_error(self._error)
