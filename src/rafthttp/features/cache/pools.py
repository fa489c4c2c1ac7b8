"""A *pool*: the namespaces that Django's back end makes for one kind of keys, one per `KEY_PREFIX`.

A project may have another prefix in each release, so together they have one limit: the highest of
those that have keys. The name decides, because clients of earlier releases must be covered, too.
A namespace from before `BY_SIZE` keeps a limit of its own, so that an upgrade evicts nothing.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from rafthttp.features.cache.namespace import Namespace

_PREFIXED: Final = "django:"
_IDLE_NS: Final = 3600 * 10**9
"""A namespace without a write for so long is probably that of an earlier release."""
_EXCESS_BYTES_MAX: Final = 64 << 10
"""How much one write evicts beyond its own size, after the limit has fallen."""


def pool_of(name: str) -> str:
    """Return the pool for the name of a namespace, or an empty text."""
    return name.rpartition("/")[2] if name.startswith(_PREFIXED) and "/" in name else ""


def make_room(
    spaces: list[Namespace], writer: Namespace, written: Container[str], growth: int, now_ns: int
) -> int:
    """Evict keys of a pool after a write, and return their bytes.

    Small keys have half of the limit, as in a namespace. Idle namespaces lose their keys first, and
    then the largest.

    Args:
        spaces: those of the pool that have keys.
        writer: the one that has grown.
        written: its keys that must stay.
        growth: in bytes.
        now_ns: the time in the log.
    """
    limit = max(one.size_bytes_max for one in spaces)
    excess = min(sum(one.size_bytes for one in spaces) - limit, growth + _EXCESS_BYTES_MAX)
    small_excess = sum(one.bytes_of(False) for one in spaces) - limit // 2
    freed = 0
    for is_large, goal in ((False, min(excess, small_excess)), (True, excess)):
        if freed >= goal:
            continue
        ranks = [(now_ns < one.written_ns + _IDLE_NS, -one.bytes_of(is_large)) for one in spaces]
        for at in sorted(range(len(spaces)), key=ranks.__getitem__):
            space = spaces[at]
            while freed < goal and space.bytes_of(is_large):
                key = space.oldest_of(is_large)
                if space is writer and key in written:
                    break
                freed += space.evict(key, now_ns)
    return freed
