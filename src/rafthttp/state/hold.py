"""`Hold`: one use of a lock, from its request until its block and its threads have ended.

Three parties share it, perhaps on three threads: the block of code, the threads of
`Lock.to_thread`, and the `LockKeeper`. It also knows inside which other blocks it was made.
"""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Final

from rafthttp.raft.durations import Duration
from rafthttp.raft.errors import LockLostError, one_line
from rafthttp.state.claims import check_name, check_timeout, check_ttl, read_clock
from rafthttp.state.leases import RELIED_ON, Lease

_innermost: Final[ContextVar[Hold | None]] = ContextVar("rafthttp_lock", default=None)

_works_for: Final[ContextVar[tuple[object, ...]]] = ContextVar("rafthttp_lock_thread", default=())
"""In a thread of `Lock.to_thread`: the tasks and threads that wait for it."""


def _nothing() -> None:
    pass


class Hold:
    """One `with ….lock(…)`. The arguments are those of `Node.lock`.

    Attributes:
        request: a random name, so that a repeated request gets the same place.
        lease: of its claim, while it has one.
        asked: how many requests were sent.
        answered: how many of them cannot arrive any more.
        is_given_back: whether its release has begun.
        is_cancelled: whether its block was cancelled by the keeper, or has ended.
        is_abandoned: whether the code must treat the lock as lost, whatever the lease says.
        on_lost: cancels the block. The keeper calls it once, on its own event loop.
        give_back: begins the release, from any thread. The keeper sets it.
        client: that renews the lock, and must not be collected while a thread works.
        threads: how many threads of `Lock.to_thread` work under the lock.

    Raises:
        TypeError: the name is no text, or `ttl` or `timeout` is no duration.
        ConfigError: the name is too long, or a duration too small.
    """

    def __init__(self, name: str, ttl: Duration, timeout: Duration | None) -> None:
        self.name = check_name(name)
        self.ttl = check_ttl(ttl)
        self.timeout = check_timeout(timeout)
        self.request = os.urandom(8).hex()
        self.lease: Lease | None = None
        self.asked = self.answered = 0
        self.is_given_back = self.is_cancelled = self.is_abandoned = False
        self.on_lost: Callable[[], None] = _nothing
        self.give_back: Callable[[], None] = _nothing
        self.client: object = None
        self.threads = 0
        self._is_in_block = False
        self._mutex = threading.Lock()
        self._pid = os.getpid()
        self._outer: Hold | None = None
        self._askers: tuple[object, ...] = ()
        """The task or else the thread that asks, and all that cannot go on until it does."""

    @property
    def label(self) -> str:
        """The lock, for a log line or an error."""
        return f"the lock {one_line(self.name)}"

    @property
    def is_used(self) -> bool:
        """Whether its block or a thread runs."""
        return self._is_in_block or self.threads > 0

    def is_lost(self) -> bool:
        """Return whether another process may hold the lock. A forked child never holds it."""
        lease = self.lease
        if lease is None or self.is_abandoned or not self.is_used:
            return True
        return not lease.is_held(read_clock()) or os.getpid() != self._pid

    def lost_error(self) -> LockLostError:
        """Return the error of a block whose lock could not be renewed."""
        return LockLostError(
            f"{self.label} was lost: it was not renewed for {RELIED_ON * self.ttl:g} s, and another"
            " process may hold it now"
        )

    # -- the block

    def enter(self) -> None:
        """Note which code asks. Call it there, before the lock is taken."""
        self._askers = _askers()
        self._outer = outer = _in_use(_innermost.get())
        if outer is not None:  # locks may be given back in another order than they were taken
            outer._outer = _in_use(outer._outer)
        self._is_in_block = True
        _innermost.set(self)

    def leave(self) -> bool:
        """Note the end of the block. Return whether to release the lock: no thread is left."""
        self.is_cancelled = True
        if os.getpid() != self._pid:  # another thread of the parent may have held the mutex
            return False
        with self._mutex:
            self._is_in_block = False
            is_last = not self.threads
        if _innermost.get() is self:
            _innermost.set(self._outer)
        return is_last

    def enclosing(self) -> Iterator[tuple[Hold, bool]]:
        """Yield the blocks around this one that have the same name, and hold their lock.

        With each comes whether it is certain that it cannot end before this one. A task that the
        block has created may be awaited or not.
        """
        outer = self._outer
        while outer is not None:
            if outer.name == self.name and not outer.is_lost():
                yield outer, any(one is outer._askers[0] for one in self._askers)
            outer = outer._outer

    # -- its threads

    def add_thread(self) -> Callable[[], None]:
        """Keep the lock for one more thread. Return what that thread must call first.

        Raises:
            LockLostError: the lock is lost or was given back.
        """
        with self._mutex:
            if self.is_lost():
                raise LockLostError(f"{self.label} is no longer held, and no thread was started")
            self.threads += 1
        askers = (*_askers(), self._askers[0])

        def begin() -> None:
            _works_for.set(askers)
            _innermost.set(_innermost.get() or self)

        return begin

    def end_thread(self) -> None:
        """Undo `add_thread`. The last one releases the lock if the block has ended."""
        with self._mutex:
            self.threads -= 1
            is_last = not self.is_used
        if is_last:
            self.give_back()


def works_under_lock() -> bool:
    """Return whether this code runs in a thread of `Lock.to_thread`."""
    return bool(_works_for.get())


def _askers() -> tuple[object, ...]:
    thread = threading.current_thread()
    try:
        task = asyncio.current_task()
    except RuntimeError:  # no event loop runs on this thread
        task = None
    return (thread, *_works_for.get()) if task is None else (task, thread, *_works_for.get())


def _in_use(hold: Hold | None) -> Hold | None:
    while hold is not None and not hold.is_used:
        hold = hold._outer
    return hold
