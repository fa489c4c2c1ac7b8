"""Let every call reach the methods that a subclass of `Cache` overrides.

Django builds the async calls and `get_or_set` from the plain ones. So a subclass of a back end for
Redis overrides only those, as to put a tenant before each key. `Cache` has faster forms of its own,
which would bypass them.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from inspect import iscoroutinefunction
from typing import Any

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import BaseCache


def follow_overrides(subclass: type, base: type) -> None:
    """Give a subclass Django's form of each call of `base` that would bypass an override."""

    def is_overridden(name: str) -> bool:
        return getattr(subclass, name) is not getattr(base, name)

    if (is_overridden("get") or is_overridden("add")) and not is_overridden("get_or_set"):
        setattr(subclass, "get_or_set", BaseCache.get_or_set)  # noqa: B010 - `type` lacks it
    for name, method in vars(base).items():
        if name.startswith("a") and iscoroutinefunction(method):
            plain_name = name.removeprefix("a")
            if is_overridden(plain_name) and not is_overridden(name):
                setattr(subclass, name, _call_in_thread(plain_name))


def _call_in_thread(name: str) -> Callable[..., Awaitable[Any]]:
    async def call(cache: Any, *args: Any, **kwargs: Any) -> Any:
        return await sync_to_async(getattr(cache, name))(*args, **kwargs)

    return call
