"""`TableKeeper`: keeps a member's table true to its log (`raft/core/host_leases.py`)."""

from __future__ import annotations

from collections.abc import Collection
from itertools import islice
from typing import Final
from zlib import crc32

from rafthttp.features.answered import Answered
from rafthttp.features.cache.local.entries import effect_of, is_share
from rafthttp.features.cache.local.table import READ_KEYS_MAX, RECORD_BYTES_MAX, Table, name_of
from rafthttp.features.cache.operations import Get
from rafthttp.features.cache.state import CacheState
from rafthttp.raft.raft import Raft, leases_of
from rafthttp.raft.runtime.clock import boot_ns
from rafthttp.raft.types import Index, Log

_ROWS: Final = 1 << 14
"""The core tracks changes by row, a hash of the key. This number of rows bounds its memory.

A key is not added while another key of its row is being changed.
"""
_FILL_NS: Final = 20_000_000
"""The table gets at most `READ_KEYS_MAX` keys in this time, so that misses do not slow writes."""


class TableKeeper:
    """Fills the table, and invalidates the keys that new log entries change (`TableOwner`).

    A member without readers has a keeper too, because it may lead.

    Args:
        raft: This server passes new log entries to the keeper.
        state: The keeper fills the table from this copy of the cache.
        answered: This records the newest state that the host has shown to a reader.
        share_index: This is the index of the last stored entry that may share a namespace, or 0.

    Attributes:
        table: The table is None until `open`, and after `close`.
    """

    def __init__(
        self, raft: Raft, state: CacheState, answered: Answered, share_index: Index
    ) -> None:
        self._raft = raft
        self._state = state
        self._answered = answered
        self._share_index = share_index
        self._fills_left = 0
        """This many more keys may be added to the table before `_refill_ns`."""
        self._refill_ns = 0
        """At this time of `boot_ns`, the allowance of keys begins anew."""
        self.table: Table | None = None
        self._leases = leases_of(raft)
        self._leases.attach(self)

    def open(self) -> Table:
        """Return the table, which exists from now on, or raise `OSError`."""
        if self.table is None:
            self.table = Table()
            self._state.watch_evictions(self._invalidate_keys)
            self._leases.forget()  # entries have had no rows so far
        return self.table

    def close(self) -> None:
        """Give up the table."""
        if self.table is not None:
            self.table.close()
        self.table = None
        self._state.watch_evictions(None)

    def _is_share_coming(self) -> bool:
        """Return whether the log has an entry that shares a namespace and is not applied yet."""
        return self._share_index > 0 and not self._leases.has_applied(self._share_index)

    def is_in_use(self) -> bool:
        """Return whether a namespace has local reads, or soon will (`TableOwner`)."""
        return bool(self._state.shared_namespaces) or self._is_share_coming()

    def why_no_leases(self) -> str | None:
        """Return why the leader must grant no leases, or None (`TableOwner`).

        Any member may become the next leader, so each must be known to honour leases.
        """
        if not self._state.shared_namespaces:
            return "no namespace has local reads"
        for server in self._raft.get_configuration().configuration:
            if server.id != self._raft.id and server.id not in self._state.lease_members:
                return (
                    f"{server.id} has not shown yet that it knows leases. Start it, or finish"
                    " the deployment, so that it runs the leader's program"
                )
        return None

    def on_arrived(self, logs: list[Log]) -> None:
        """Remove what new entries may change (`TableOwner`).

        The entries are not applied yet. The Raft core gets the hashes of their keys (`rows`), so
        that the old values are not added again meanwhile. Only shared namespaces have local reads.
        """
        shared = self._state.shared_namespaces
        may_share_any = self._is_share_coming()
        for log in logs:
            if is_share(log.data):
                self._share_index = log.index
                may_share_any = True
            elif shared or may_share_any:
                effect = effect_of(log)
                if effect is None:
                    continue
                time_ns, namespace, keys = effect
                rows: list[int] | None = []
                if may_share_any or not namespace or namespace in shared:
                    rows = self._invalidate_keys(namespace, keys)
                if self.table is not None:
                    self.table.raise_horizon(time_ns)
                self._leases.note(log.index, rows, time_ns)

    def _invalidate_keys(self, namespace: str, keys: Collection[str] | None) -> list[int] | None:
        """Remove keys from the table, and return the hashes (rows) by which the core tracks them.

        If `keys` is None, any key may change: empty the table, end the lease, and return None.
        """
        if keys is None:
            self.forget()
            return None
        if self.table is None:
            return [0] if keys else []  # any row shows the core that keys change
        names = [name_of(namespace, key) for key in keys]
        for name in names:
            self.table.remove(name)
        return [crc32(name) % _ROWS for name in names]

    def forget(self) -> None:
        """Empty the table, and end the lease (`TableOwner`)."""
        if self.table is not None:
            self.table.publish(0, 0)
            self.table.clear()

    def fill(self, *gets: Get) -> None:
        """Copy keys with no pending change into the table, up to the limits of one read."""
        now_ns = boot_ns()
        if now_ns >= self._refill_ns:
            self._fills_left = READ_KEYS_MAX
            self._refill_ns = now_ns + _FILL_NS
        state = self._state
        added_bytes = 0
        shared = (get for get in gets if get.namespace in state.shared_namespaces)
        wanted = ((get.namespace, key) for get in shared for key in get.keys)
        for namespace, key in islice(wanted, self._fills_left):
            self._fills_left -= 1
            name = name_of(namespace, key)
            space = state.namespaces.get(namespace)
            if self.table is not None and self._leases.is_settled(crc32(name) % _ROWS):
                record = space.find(key, state.clock_ns) if space else None
                if record is None:
                    record = b""  # the table also records that a key is missing
                if added_bytes + len(record) <= RECORD_BYTES_MAX:
                    added_bytes += len(record)
                    self._answered.note(state.cache_index)
                    self.table.add(name, record)
