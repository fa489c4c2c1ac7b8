"""`Supervisor`: owns background tasks, so that none of them ends unseen."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final

_log: Final = logging.getLogger("rafthttp.tasks")

_RESTART_SECONDS: Final = 0.1


class Supervisor:
    """The background tasks of one node or client.

    Args:
        owner: the id of the node or client, for the log.
    """

    def __init__(self, owner: str) -> None:
        self._owner = owner
        self._tasks: dict[asyncio.Task[None], None] = {}

    def keep(self, name: str, work: Callable[[], Awaitable[None]]) -> asyncio.Task[None]:
        """Run `work` until its task is cancelled. If it fails, log that and call it again."""
        return self.start(name, self._repeat(name, work))

    def start(self, name: str, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run a piece of work once. If it fails, log that; its owner must not depend on it."""
        task = asyncio.create_task(work, name=name)
        self._tasks[task] = None
        task.add_done_callback(self._end)
        return task

    async def close(self) -> None:
        """Cancel all tasks, and wait for their end. Idempotent."""
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks)

    async def _repeat(self, name: str, work: Callable[[], Awaitable[None]]) -> None:
        while True:
            try:
                return await work()
            except Exception:  # noqa: BLE001 - logged, and started again
                _log.exception("%s: internal error in the task that %s", self._owner, name)
            await asyncio.sleep(_RESTART_SECONDS)

    def _end(self, task: asyncio.Task[None]) -> None:
        del self._tasks[task]
        if not task.cancelled() and (error := task.exception()) is not None:
            text = "%s: internal error in the task that %s"
            _log.error(text, self._owner, task.get_name(), exc_info=error)
