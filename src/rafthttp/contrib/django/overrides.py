"""Warn of the calls that bypass a method which a subclass of `Cache` overrides.

Django builds the async calls and `get_or_set` from the plain ones. So a subclass of a back end for
Redis overrides only those, as to put a tenant before each key. `Cache` has faster forms of its own.
They cannot follow an override, because a subclass that changes the key in both forms would then
change it twice.
"""

from __future__ import annotations

import logging
from functools import cache
from inspect import iscoroutinefunction
from typing import Final

_log: Final = logging.getLogger("rafthttp.contrib.django")


@cache
def warn_of_bypassed_overrides(subclass: type, base: type) -> None:
    """Name, once for each class, the calls of `base` that a subclass should override, too."""
    bypassing = _find_bypassing_calls(subclass, base)
    if bypassing:
        _log.warning(
            "CACHES: these calls of %s do not go through its overridden methods, as they would with"
            " Redis: %s. If those methods change keys or values, override these, too",
            subclass.__name__,
            ", ".join(bypassing),
        )


def _find_bypassing_calls(subclass: type, base: type) -> list[str]:
    def is_overridden(name: str) -> bool:
        return getattr(subclass, name) is not getattr(base, name)

    parts_by_call = {
        name: [name.removeprefix("a")]
        for name, method in vars(base).items()
        if name.startswith("a") and iscoroutinefunction(method)
    }
    parts_by_call["get_or_set"] = ["get", "add"]
    parts_by_call["aget_or_set"] = ["get", "add", "aget", "aadd", "get_or_set"]
    return sorted(
        call
        for call, parts in parts_by_call.items()
        if any(map(is_overridden, parts)) and not is_overridden(call)
    )
