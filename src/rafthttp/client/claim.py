"""`Claim`: takes one lock for a client, renews it, and gives it back.

The client relies on a lock by the rule of `state.leases`: for 0.9 ttl from when it *sent* the last
request that was confirmed. The claim is in the log, so any member can renew it.
"""

from __future__ import annotations

import asyncio
import math
import os
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from rafthttp.client.sender import Sender
from rafthttp.http.client import CONNECTIONS_MAX
from rafthttp.node.client_messages import WAIT_SECONDS_MAX, Acquire, Release, Renew
from rafthttp.raft.errors import LockLostError, Outcome, RaftError, TimedOutError
from rafthttp.state.leases import RELIED_ON, RENEWALS
from rafthttp.state.lock_keeper import Lock, check_timeout, check_ttl, read_clock, why_lost

_ATTEMPTS: Final = 4
"""An attempt may take this part of a ttl, so that two silent members cost no lock."""

_WAITING_MAX: Final = CONNECTIONS_MAX // 2
"""Requests that may wait at a member; renewals need connections, too. Further claims poll."""

_POLL_SECONDS: Final = 0.25
"""The least time between two requests of a claim that waits."""


class Claim:
    """One `with client.lock(...)`. Its coroutines run on the client's thread.

    Args:
        name: of the lock.
        ttl: as for `Client.lock`.
        timeout: as for `Client.lock`.
        on_lost: called on the client's thread when the lock is no longer held.

    Raises:
        ConfigError: `ttl` or `timeout` is too small.
    """

    def __init__(
        self,
        name: str,
        ttl: float,
        timeout: float | None,
        on_lost: Callable[[], object] = lambda: None,
    ) -> None:
        check_ttl(ttl)
        check_timeout(timeout)
        self._name, self._ttl = name, ttl
        self._timeout = math.inf if timeout is None else timeout
        self._on_lost = on_lost
        self._request = os.urandom(8).hex()
        self._valid_until = -math.inf
        self._pid = os.getpid()
        self._renewing: asyncio.Task[None] | None = None

    def is_lost(self) -> bool:
        """Return whether another process may hold the lock. A forked child never holds it."""
        return read_clock() >= self._valid_until or os.getpid() != self._pid

    def check(self) -> None:
        """Raise `LockLostError` if the lock is lost."""
        if self.is_lost():
            raise LockLostError(why_lost(self._name, self._ttl)) from None

    async def take(self, sender: Sender) -> Lock:
        """Wait for the lock, and keep it until `release`, which must follow also after an error.

        Raises:
            RaftError: definite; the lock was not taken.
        """
        deadline = read_clock() + self._timeout
        first_at = math.inf
        while True:
            sent = read_clock()
            wait = max(0.0, min(self._ttl / _ATTEMPTS, WAIT_SECONDS_MAX, deadline - sent))
            fence, holder = await self._acquire(sender, wait)
            now = read_clock()
            if holder is None:
                if now < sent + self._ttl / 2:
                    break
                # After a slow answer, too little of the ttl is left. The next request renews it.
                first_at = min(first_at, now)
                if now >= first_at + sender.timeout:
                    text = f"the cluster is too slow for the ttl of the lock {self._name}: raise it"
                    raise TimedOutError(text, outcome=Outcome.DEFINITE)
            elif now >= deadline:
                text = f"the lock {self._name} is not free after {self._timeout:g} s"
                raise TimedOutError(f"{text}: {holder} holds it", outcome=Outcome.DEFINITE)
            await asyncio.sleep(sent + min(wait, _POLL_SECONDS) - now)
        self._valid_until = sent + RELIED_ON * self._ttl
        self._renewing = asyncio.create_task(self._renew(sender, fence, sent))
        self._renewing.add_done_callback(self._end)
        return Lock(self._name, fence, self.is_lost)

    async def release(self, sender: Sender) -> None:
        """Give the lock back, or the place in its queue."""
        if self._renewing is not None:
            self._renewing.cancel()
            await asyncio.wait({self._renewing})
        with suppress(RaftError):  # the leader removes the claim after its ttl
            seconds = min(self._ttl, sender.timeout) / 2
            await sender.send(Release(self._name, self._request), seconds, seconds / 2)

    async def _acquire(self, sender: Sender, wait: float) -> tuple[int, str | None]:
        waits = sender.waiting < _WAITING_MAX
        request = Acquire(self._name, self._request, self._ttl, wait if waits else 0.0)
        sender.waiting += waits
        try:
            fence, holder = await sender.send(request, sender.timeout, self._ttl / _ATTEMPTS)
        except RaftError as error:
            text = f"the lock {self._name} was not taken: {error}"
            raise type(error)(text, outcome=Outcome.DEFINITE) from error
        finally:
            sender.waiting -= waits
        return fence, holder

    async def _renew(self, sender: Sender, fence: int, sent: float) -> None:
        """Renew the claim, and return when it is lost."""
        await asyncio.sleep(sent + self._ttl / RENEWALS - read_clock())
        while (left := self._valid_until - (sent := read_clock())) > 0:
            try:
                async with asyncio.timeout(left):
                    exists = await sender.send(Renew(fence), left, self._ttl / _ATTEMPTS)
            except (RaftError, TimeoutError):
                await asyncio.sleep(min(_POLL_SECONDS, self._valid_until - read_clock()))
                continue
            if not exists or self.is_lost():
                return
            self._valid_until = sent + RELIED_ON * self._ttl
            await asyncio.sleep(sent + self._ttl / RENEWALS - read_clock())

    def _end(self, _: object) -> None:
        self._valid_until = -math.inf
        self._on_lost()
