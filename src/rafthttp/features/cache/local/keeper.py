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
"""This bounds the core's memory. A key is not added while another of its row is being changed."""
_FILL_NS: Final = 20_000_000
"""The table gets at most `READ_KEYS_MAX` keys in this time, so that misses do not slow writes."""


class TableKeeper:
    """Implements `TableOwner`. A member without readers has one too, because it may lead.

    Args:
        raft: the member's server.
        state: its copy of the cache.
        answered: what its host has answered.
        share_index: of the last stored entry that may share a namespace, or 0.

    Attributes:
        table: None until `open`, and after `close`.
    """

    def __init__(
        self, raft: Raft, state: CacheState, answered: Answered, share_index: Index
    ) -> None:
        self._raft, self._state, self._answered = raft, state, answered
        self._share_index = share_index
        self._fills_left = self._refill_ns = 0
        self.table: Table | None = None
        self._leases = leases_of(raft)
        self._leases.attach(self)

    def open(self) -> Table:
        """Return the table, which exists from now on, or raise `OSError`."""
        if self.table is None:
            self.table = Table()
            self._state.watch_evictions(self._remove)
            self._leases.forget()  # entries have had no rows so far
        return self.table

    def close(self) -> None:
        """Give up the table."""
        if self.table is not None:
            self.table.close()
        self.table = None
        self._state.watch_evictions(None)

    def _is_share_coming(self) -> bool:
        return self._share_index > 0 and not self._leases.has_applied(self._share_index)

    def is_in_use(self) -> bool:
        """Return whether a namespace is shared, or will be (`TableOwner`)."""
        return bool(self._state.shared_namespaces) or self._is_share_coming()

    def why_no_leases(self) -> str | None:
        """Name a member that could lead without honouring leases (`TableOwner`)."""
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
        """Remove what new entries may change (`TableOwner`)."""
        shared, shares_any = self._state.shared_namespaces, self._is_share_coming()
        for log in logs:
            if is_share(log.data):
                self._share_index, shares_any = log.index, True
            elif (shared or shares_any) and (effect := effect_of(log)) is not None:
                time_ns, namespace, keys = effect
                rows: list[int] | None = []
                if shares_any or not namespace or namespace in shared:
                    rows = self._remove(namespace, keys)
                if self.table is not None:
                    self.table.raise_horizon(time_ns)
                self._leases.note(log.index, rows, time_ns)

    def _remove(self, namespace: str, keys: Collection[str] | None) -> list[int] | None:
        """Remove keys, and return their rows. With None, empty the table and end the lease."""
        if keys is None:
            self.forget()
            return None
        if self.table is None:
            return [0] if keys else []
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
        """Add the keys for which every entry is applied, up to the limits of one read."""
        if (now_ns := boot_ns()) >= self._refill_ns:
            self._fills_left, self._refill_ns = READ_KEYS_MAX, now_ns + _FILL_NS
        state, size = self._state, 0
        shared = (get for get in gets if get.namespace in state.shared_namespaces)
        wanted = ((get.namespace, key) for get in shared for key in get.keys)
        for namespace, key in islice(wanted, self._fills_left):
            self._fills_left -= 1
            name, space = name_of(namespace, key), state.namespaces.get(namespace)
            if self.table is not None and self._leases.is_settled(crc32(name) % _ROWS):
                record = (space and space.find(key, state.clock_ns)) or b""
                if size + len(record) <= RECORD_BYTES_MAX:
                    size += len(record)
                    self._answered.note(state.cache_index)
                    self.table.add(name, record)
