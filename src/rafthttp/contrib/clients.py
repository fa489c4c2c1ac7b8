"""The clients through which the adapters reach the cache."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from rafthttp.cache.handles import AsyncCache, Cache
from rafthttp.client.client import AsyncClient, Client
from rafthttp.http.address_lists import split_list


class Caches:
    """The namespace `default` of one cluster, for threads and for coroutines."""

    def __init__(self, members: Sequence[str] | None, options: dict[str, Any]) -> None:
        self.blocking: Cache = Client(members, **options).cache
        self.on_loop: AsyncCache = AsyncClient(members, **options).cache


_shared: list[tuple[object, Caches]] = []


def caches_for(members: str | Sequence[str] | None, **options: Any) -> Caches:
    """Return the caches of a cluster. Equal arguments share their connections."""
    listed = split_list(members or (), "members") or None
    for arguments, caches in _shared:
        if arguments == (listed, options):
            return caches
    _shared.append(((listed, options), caches := Caches(listed, options)))
    return caches


def expect_blocked_loop() -> None:
    """Note that blocking calls may come from an event loop."""
