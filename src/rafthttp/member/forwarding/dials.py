"""`Dials`: gives each call that needs a stream the first one that is opened or becomes free.

A new stream needs a web server that accepts it, and all workers of the leader's host may be
blocked. The streams that are open need none. This module does not know what a stream carries.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine
from typing import Any, Final, Generic, TypeVar

from rafthttp.raft.errors import TransportError
from rafthttp.raft.support.tasks import start_task

_log: Final = logging.getLogger("rafthttp.node")

_S = TypeVar("_S")


class Dials(Generic[_S]):
    """The calls that wait for a stream to one member, and at least as many dials.

    A dial goes on when its call takes another stream, and stands in for the dial of a later call.
    So the number of streams still grows with the load, and a blocked server gets few connections.

    Args:
        dial: Opens a stream before a deadline.
        keep: Takes a stream that no call has; it may `offer` it.
    """

    def __init__(
        self, dial: Callable[[float], Coroutine[Any, Any, _S]], keep: Callable[[_S], None]
    ) -> None:
        self._dial = dial
        self._keep = keep
        self._turns: list[asyncio.Future[_S]] = []
        """Of the calls that wait, oldest first."""
        self._dials: dict[asyncio.Task[_S], asyncio.Future[_S]] = {}
        """With the turn of the call that has started it."""

    async def take(self, deadline: float) -> _S:
        """Wait for a stream, which may have been closed since. The caller bounds the wait.

        Raises:
            TransportError: A dial has failed.
        """
        turn: asyncio.Future[_S] = asyncio.get_running_loop().create_future()
        self._turns.append(turn)
        if len(self._dials) < len(self._turns):
            dial = start_task(self._dial(deadline))
            self._dials[dial] = turn
            dial.add_done_callback(self._end_dial)
        try:
            return await turn
        except asyncio.CancelledError:
            if turn.cancelled():
                self._turns.remove(turn)
                self.end_spare()
            elif turn.exception() is None:
                self._keep(turn.result())
            raise

    def offer(self, stream: _S) -> bool:
        """Give a stream to the call that has waited longest; return False if none waits."""
        for turn in self._turns:
            if not turn.done():
                self._turns.remove(turn)
                turn.set_result(stream)
                return True
        return False

    def end_spare(self) -> None:
        """End the dials that no call waits for."""
        spare = [dial for dial, turn in self._dials.items() if turn.done()]
        for dial in spare[: max(len(self._dials) - len(self._turns), 0)]:
            del self._dials[dial]
            dial.cancel()

    def _end_dial(self, dial: asyncio.Task[_S]) -> None:
        turn = self._dials.pop(dial, None)
        error = TransportError("the dial was cancelled") if dial.cancelled() else dial.exception()
        if error is None:
            if not self.offer(dial.result()):
                self._keep(dial.result())
            return
        waiting = [one for one in self._turns if not one.done()]
        if turn not in waiting:
            turn = waiting[-1] if len(waiting) > len(self._dials) else None
        if turn is not None:
            self._turns.remove(turn)
            turn.set_exception(error)
        elif not isinstance(error, TransportError):
            _log.error("could not open a spare call stream: internal error", exc_info=error)
