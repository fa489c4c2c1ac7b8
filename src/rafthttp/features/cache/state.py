"""`CacheState`: all namespaces of the cache, as a part of `ClusterState`."""

from __future__ import annotations

from rafthttp.features.cache import operations
from rafthttp.features.cache.namespace import Namespace
from rafthttp.features.cache.records import NAMESPACES_MAX
from rafthttp.raft.errors import OverloadedError
from rafthttp.state.builtin.feature_state import FeatureState
from rafthttp.state.expiring import REMOVALS_MAX, Expiring, Removal
from rafthttp.state.machine import command


class CacheState(Expiring, FeatureState):
    """The keys of the cache."""

    quiet_commands = ("change_cache", "trim_cache")

    namespaces: dict[str, Namespace]
    """By their names. An empty one stays, with its limit, until there are too many."""

    @command
    def change_cache(self, least_ns: int, operation: bytes) -> bytes:
        """Apply one of `operations.Change`, and return its answer."""
        change = operations.decode_change(operation)
        now_ns = self.advance_clock(least_ns)
        known = self.namespaces.get(change.namespace)
        space = known or Namespace()
        limit = space.size_bytes_max, space.asked_ns
        if change.size_bytes_max:
            space.ask_for_limit(change.size_bytes_max, now_ns)
        try:
            result = change.apply(space, now_ns)
            if known is None and space.records:
                self._add(change.namespace, space)
        except operations.REFUSALS as error:
            space.size_bytes_max, space.asked_ns = limit
            return operations.encode_refusal(error)
        return operations.encode_result(result)

    @command
    def trim_cache(self, least_ns: int) -> None:
        """Remove some keys that have expired, or that exceed a lowered limit."""
        now_ns, left = self.advance_clock(least_ns), REMOVALS_MAX
        for space in self.namespaces.values():
            left -= space.trim(now_ns, left)

    def has_removal(self, now_ns: int) -> bool:
        """Return whether `trim_cache` would remove a key (`Expiring.has_removal`)."""
        return any(space.needs_trim(now_ns) for space in self.namespaces.values())

    def removal(self, least_ns: int, size_bytes_max: int = 0) -> Removal:
        """Return the call of `trim_cache`, which names no keys (`Expiring.removal`)."""
        return CacheState.trim_cache, (least_ns,)

    def _add(self, name: str, space: Namespace) -> None:
        if len(self.namespaces) >= NAMESPACES_MAX:
            empty = next((one for one, other in self.namespaces.items() if not other.records), None)
            if empty is None:
                raise OverloadedError(
                    f"the cache has {NAMESPACES_MAX} namespaces with keys, which is its limit, and"
                    " nothing was changed. Use fewer namespaces, and prefixes in the keys"
                )
            del self.namespaces[empty]
        self.namespaces[name] = space
