"""`Holder`: holds a member's lease while its host has readers, and has their namespaces shared."""

from __future__ import annotations

import asyncio
import logging
import math
import socket
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Final

from rafthttp.features.cache.clock import CacheClock
from rafthttp.features.cache.local import link, table
from rafthttp.features.cache.local.keeper import TableKeeper
from rafthttp.features.cache.local.reader import Reader, Report
from rafthttp.features.cache.operations import Get
from rafthttp.features.cache.records import LOCAL_READS, NAMESPACES_MAX
from rafthttp.features.cache.state import CacheState
from rafthttp.features.feature import Family
from rafthttp.raft.core.lease_holders import LEASE_NS
from rafthttp.raft.errors import CommandError, OverloadedError, RaftError
from rafthttp.raft.leasing import Leases
from rafthttp.raft.support.backoff import backoff
from rafthttp.state.builtin_client import ClusterClient

_log: Final = logging.getLogger("rafthttp.node")

_RENEW_SECONDS: Final = LEASE_NS / 3e9
_PAUSE_SECONDS_MAX: Final = 2.0
_IDLE_SECONDS: Final = 5.0
"""The renewals end so long after the last report of a read."""
_HORIZON_NS: Final = 10**9
"""Ahead of the time in the log. It covers a lease, and what synchronised clocks differ by."""
_CALL_SECONDS: Final = 1.0
_WARNING_REFUSALS: Final = 10
_REMINDER_REFUSALS: Final = 1800
"""So many in a row take about ten seconds, and an hour."""
_UNUSED_SECONDS: Final = 600.0
"""After so long without any lease, the leader ends all sharing, and its cost at an election."""


class Holder:
    """The local reads of one member's host.

    Args:
        cluster: the member's copy of the state.
        clock: of the cache.
        leases: of its server.
        keeper: of its table.
        count: gets a namespace, and how many keys its readers have found and not found.
    """

    def __init__(
        self,
        cluster: ClusterClient[CacheState],
        clock: CacheClock,
        leases: Leases,
        keeper: TableKeeper,
        count: Callable[[str, int, int], None],
    ) -> None:
        self._cluster, self._state, self._clock = cluster, cluster.state, clock
        self._leases, self._keeper, self._count = leases, keeper, count
        self.fill = keeper.fill
        self._hits = self._misses = 0
        self._wanted: set[str] = set()
        """Namespaces with local reads that are not shared."""
        self._read_at = -math.inf
        self._is_read = asyncio.Event()
        self._is_closed = self._was_full = False
        self._use = -math.inf, -math.inf, 0
        """When this leader's last round and the present period began, and its grants by then."""

    @property
    def _memory(self) -> table.Memory:
        return table.NO_TABLE if self._keeper.table is None else self._keeper.table.memory

    def close(self) -> None:
        """End the lease, and request no other."""
        self._is_closed = True
        self._keeper.close()

    # -- readers

    def fetch(self, get: Get) -> list[bytes | None] | None:
        """Add the keys of a read to the table, and return what a reader would find there now."""
        self.fill(get)
        return table.find(self._memory, get.namespace, get.keys)

    def _open(self) -> table.Table | None:
        try:
            return None if self._is_closed else self._keeper.open()
        except OSError as error:
            self._is_closed = True
            _log.warning("The cache has no local reads until this member restarts: %s", error)
            return None

    async def serve(self, sock: socket.socket) -> None:
        """Serve the reader of another process."""
        if (opened := self._open()) is not None and opened.descriptor is not None:
            await link.serve(sock, opened.descriptor, self._take)
        elif opened is not None and opened.failure:
            text = "Other processes have no local reads of the cache, which need Linux 5.1: %s"
            _log.warning(text, opened.failure)
            opened.failure = ""

    async def serve_here(self, reader: Reader) -> None:
        """Serve the reader of this process, until cancelled."""
        await reader.is_used.wait()
        self._open()
        reader.memory = self._memory
        while True:
            self._take(reader.take_report())
            await reader.wait_for_report()

    def _take(self, report: Report) -> None:
        shared = self._state.shared_namespaces
        for name, tally in report.tallies.items():
            self._hits += tally.hits
            self._misses += tally.misses
            self._count(name, tally.keys - tally.missing, tally.missing)
            if name not in shared:
                self._want(name)
        self.fill(*report.lacking)
        if self._cluster.has_version(LOCAL_READS):
            self._read_at = time.monotonic()
            self._is_read.set()

    def _want(self, name: str) -> None:
        shared_count = len(self._state.shared_namespaces)
        if shared_count + len(self._wanted) < NAMESPACES_MAX:
            self._wanted.add(name)
        elif shared_count >= NAMESPACES_MAX and not self._was_full:
            self._was_full = True
            text = "The namespace %r gets no local reads, as %d have them. Use fewer namespaces"
            _log.warning(text, name, NAMESPACES_MAX)

    # -- the lease

    async def renew(self, member: str) -> None:
        """Hold a lease whenever there are readers, until cancelled."""
        failures, last_cause, has_warned = 0, "", False
        while True:
            while self._is_closed or time.monotonic() > self._read_at + _IDLE_SECONDS:
                self._is_read.clear()
                await self._is_read.wait()
            began = time.monotonic()
            try:
                await self._renew_once()
            except (RaftError, CommandError) as error:
                failures, last_cause = failures + 1 if str(error) == last_cause else 0, str(error)
                is_due = failures % _REMINDER_REFUSALS == _WARNING_REFUSALS
                if is_due and isinstance(error, OverloadedError):  # others report an outage
                    text = "%s gets no lease, so its host reads the cache through the leader: %s"
                    _log.warning(text, member, error)
                    has_warned = True
            else:
                if has_warned:
                    _log.warning("%s has a lease for local reads of the cache again", member)
                failures, last_cause, has_warned = 0, "", False
            pause = backoff(_RENEW_SECONDS, _PAUSE_SECONDS_MAX, failures)
            await asyncio.sleep(max(began + pause - time.monotonic(), 0))

    async def _renew_once(self) -> None:
        state = self._state
        names, self._wanted = self._wanted.difference(state.shared_namespaces), set()
        if names:
            await self._cluster.call_within(_CALL_SECONDS, CacheState.share_cache, sorted(names))
        now_ns = await self._clock.for_read(_CALL_SECONDS)
        lease = await self._leases.request(now_ns + _HORIZON_NS)
        if lease is not None and state.shared_namespaces and self._keeper.table is not None:
            self._keeper.table.publish(lease.ends_ns, max(lease.horizon_ns, state.clock_ns))

    async def lead(self, members: Mapping[str, bool | None]) -> None:
        """Record who knows leases, and end a sharing that is unused or full (`Feature.lead`)."""
        state, call = self._state, self._cluster.call_within
        if not (state.shared_namespaces or state.lease_members):
            return
        known = state.lease_members
        ids = sorted(
            one for one, same in members.items() if same or (same is None and one in known)
        )
        if ids != known:
            await call(_CALL_SECONDS, CacheState.confirm_lease_members, ids)
        if self._ends_sharing() and state.shared_namespaces:
            await call(_CALL_SECONDS, CacheState.unshare_cache)

    def _ends_sharing(self) -> bool:
        """Decide once in each period for which this member has led."""
        (led_at, began, granted), now = self._use, time.monotonic()
        is_new = now > led_at + _IDLE_SECONDS or not self._state.shared_namespaces
        if not is_new and now < began + _UNUSED_SECONDS:
            self._use = now, began, granted
            return False
        self._use = now, now, self._leases.granted_count
        is_full = len(self._state.shared_namespaces) >= NAMESPACES_MAX
        return not is_new and (is_full or granted == self._leases.granted_count)

    def metrics(self) -> Iterator[Family]:
        """Yield the figures of the table."""
        used_bytes = 0 if self._keeper.table is None else self._keeper.table.used_bytes
        is_held = int(table.has_lease(self._memory))
        for name, text, value, is_counter in (
            ("lease", "Whether this member holds a lease for local reads.", is_held, False),
            ("table_hits", "Local reads that shared memory has answered.", self._hits, True),
            ("table_misses", "Local reads that had to ask a member.", self._misses, True),
            ("table_bytes", "How much of that memory is filled.", used_bytes, False),
        ):
            yield Family(f"cache_{name}", text, [(value,)], (), is_counter)
