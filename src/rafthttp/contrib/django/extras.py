"""The plans for the calls that django-redis adds to Django's cache."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable

from rafthttp.contrib.django import plans
from rafthttp.contrib.django.layout import KeyPlace
from rafthttp.contrib.plans import (
    Plan,
)
from rafthttp.features.cache.requests import CacheRequests
from rafthttp.features.cache.scans import Scanner


def ttl(place: KeyPlace) -> Plan[int | None]:
    """Return the seconds that a key has left: None for ever, and 0 if it is missing."""
    if not (yield from plans.has_key(place._replace(is_stale=False))):
        return 0
    seconds = (yield place.space.ttl(place.key)) or 0
    return None if math.isinf(seconds) else round(seconds)


def persist(place: KeyPlace) -> Plan[bool]:
    """Let a key stay for ever, and return whether it had a timeout."""
    if (yield place.space.ttl(place.key)) in (None, math.inf):
        return False
    return (yield from plans.touch(place, None))


def keys(
    spaces: Iterable[CacheRequests], pattern: str, reverse: Callable[[str], str]
) -> Plan[list[str]]:
    """Return what `reverse` makes of each stored name that matches a pattern."""
    matches: dict[str, None] = {}
    for space in spaces:
        scanner = Scanner(space, pattern)
        while not scanner.is_done:
            matches |= dict.fromkeys(scanner.take((yield scanner.request())))
    return list(map(reverse, matches))
