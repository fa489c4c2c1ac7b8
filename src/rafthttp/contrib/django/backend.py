"""`Cache`: the methods of Django's cache, each in a blocking and an async form."""

from __future__ import annotations

import logging
import re
from collections.abc import Iterable, Mapping
from datetime import timedelta
from functools import cache
from typing import Any, Final, TypeVar

from django.conf import settings
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.core.exceptions import ImproperlyConfigured

from rafthttp.contrib.clients import Caches, caches_for, caches_in_memory
from rafthttp.contrib.django import plans
from rafthttp.contrib.django.layout import Layout, Place
from rafthttp.contrib.django.plans import Plan
from rafthttp.contrib.django.sessions import SessionReads
from rafthttp.raft.errors import ConfigError
from rafthttp.raft.support.durations import Duration

_T = TypeVar("_T")

_log: Final = logging.getLogger("rafthttp.contrib.django")

_LAYOUT_OPTIONS: Final = ("NAMESPACE", "SIZE_MAX", "STALE")
_CLIENT_OPTIONS: Final = ("KEY_FILE", "TLS", "PATH", "HEADERS", "TIMEOUT")


class Cache(BaseCache):
    """Django's cache, kept by the members of a cluster.

        CACHES = {"default": {"BACKEND": "rafthttp.contrib.django.Cache"}}

    `LOCATION` lists the members. Without it, they are found as `Client()` finds them.

    The keys are in four namespaces, so that one kind cannot evict another: `django/sessions`,
    `django/counters` (REST framework and django-ratelimit), `django/pages` (also fragments of
    templates) and `django/other`. `clear` empties these four.

    Values are pickled, and signed with `SECRET_KEY`. A value whose signature fits neither that nor
    `SECRET_KEY_FALLBACKS` counts as missing. An `int` of 64 bits is neither pickled nor signed, and
    only such a value can be used with `incr`. A value beyond 4 MiB is not cached: `set` removes the
    old one and logs a warning. For a session that no database has, it raises `EntryTooLargeError`.

    `OPTIONS` may have these, in upper or lower case:

    - `NAMESPACE`: replaces `django` in the names. With a `KEY_PREFIX`, the default is
      `django:PREFIX`, so that `clear` spares the keys of other aliases and projects.
    - `SIZE_MAX`: the limit of each namespace, such as `"256MiB"`, or of some: `{"pages": "1GiB"}`.
    - `STALE`: if true, reads of pages and other keys are faster, and may lack the latest changes.
      Those of sessions and counters never do.
    - `KEY_FILE`, `TLS`, `PATH`, `HEADERS` and `TIMEOUT`: the arguments of `Client`.

    Raises:
        ImproperlyConfigured: an option is unknown or not valid.
    """

    def __init__(self, location: str | list[str] | None, params: dict[str, Any]) -> None:
        super().__init__(params)
        options = {str(name).upper(): value for name, value in params.get("OPTIONS", {}).items()}
        known = (*_LAYOUT_OPTIONS, *_CLIENT_OPTIONS)
        if unknown := [name for name in options if name not in known]:
            raise ImproperlyConfigured(
                f"CACHES: rafthttp.contrib.django.Cache has no option {', '.join(unknown)}. Its"
                f" OPTIONS are {', '.join(known)}"
            )
        if re.search(r"(?i)\b(rediss?|valkeys?|unix)://", str(location)):
            raise ImproperlyConfigured(
                "CACHES: LOCATION is still that of Redis. Remove it, or list the members there"
            )
        try:
            self._layout = Layout(self.key_prefix, **_arguments(options, _LAYOUT_OPTIONS))
            self._caches = self._open(location, _arguments(options, _CLIENT_OPTIONS))
        except (ConfigError, TypeError, OverflowError) as error:
            raise ImproperlyConfigured(f"CACHES: {error}") from error
        self._sessions = SessionReads()
        _warn_of_shared_keys()

    def _open(self, location: str | list[str] | None, options: dict[str, Any]) -> Caches:
        return caches_for(location, **options)

    def _run(self, plan: Plan[_T]) -> _T:
        return plans.run(self._caches.blocking, plan)

    async def _run_on_loop(self, plan: Plan[_T]) -> _T:
        return await plans.run_on_loop(self._caches.on_loop, plan)

    def _place(self, key: Any, version: int | None) -> Place:
        made = self.make_key(key, version)
        self.validate_key(made)
        return self._layout.place(str(key), str(made))

    def _ttl(self, timeout: Any) -> Duration | None:
        if timeout is DEFAULT_TIMEOUT:
            return self.default_timeout
        return timeout if timeout is None or isinstance(timeout, timedelta) else float(timeout)

    def _get(self, key: Any, default: object, version: int | None) -> Plan[Any]:
        place = self._place(key, version)
        return (self._sessions.get if place.is_only_copy else plans.get)(place, default)

    def _set(self, key: Any, value: object, timeout: Any, version: int | None) -> Plan[None]:
        place = self._place(key, version)
        self._sessions.check_write(place)
        return plans.store(place, value, self._ttl(timeout))

    def _set_many(
        self, data: Mapping[Any, Any], timeout: Any, version: int | None
    ) -> Plan[list[Any]]:
        items = {self._place(key, version): (key, value) for key, value in data.items()}
        return plans.store_many(items, self._ttl(timeout))

    def _incr_version(self, key: Any, delta: int, version: int | None) -> Plan[int]:
        old = self.version if version is None else version
        places = self._place(key, old), self._place(key, old + delta)
        yield from plans.move(*places, self.default_timeout)
        return old + delta

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        """Return the value of a key, or `default`."""
        return self._run(self._get(key, default, version))

    async def aget(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        """Do the same as `get`."""
        return await self._run_on_loop(self._get(key, default, version))

    def set(
        self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> None:
        """Store a value."""
        self._run(self._set(key, value, timeout, version))

    async def aset(
        self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> None:
        """Do the same as `set`."""
        await self._run_on_loop(self._set(key, value, timeout, version))

    def add(
        self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> bool:
        """Store a value if the key is missing, atomically, and return whether it was stored."""
        return self._run(plans.add(self._place(key, version), value, self._ttl(timeout)))

    async def aadd(
        self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> bool:
        """Do the same as `add`."""
        return await self._run_on_loop(
            plans.add(self._place(key, version), value, self._ttl(timeout))
        )

    def get_or_set(
        self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> Any:
        """Return the value of a key. If it is missing, add `default` or what that returns."""
        return self._run(plans.get_or_set(self._place(key, version), default, self._ttl(timeout)))

    async def aget_or_set(
        self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> Any:
        """Do the same as `get_or_set`."""
        return await self._run_on_loop(
            plans.get_or_set(self._place(key, version), default, self._ttl(timeout))
        )

    def has_key(self, key: Any, version: int | None = None) -> bool:
        """Return whether a key has a value."""
        return self._run(plans.has_key(self._place(key, version)))

    async def ahas_key(self, key: Any, version: int | None = None) -> bool:
        """Do the same as `has_key`."""
        return await self._run_on_loop(plans.has_key(self._place(key, version)))

    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        """Give a key a new timeout, and return whether it exists."""
        return self._run(plans.touch(self._place(key, version), self._ttl(timeout)))

    async def atouch(
        self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> bool:
        """Do the same as `touch`."""
        return await self._run_on_loop(plans.touch(self._place(key, version), self._ttl(timeout)))

    def delete(self, key: Any, version: int | None = None) -> Any:
        """Remove a key, and return whether it existed."""
        return self._run(plans.delete(self._place(key, version)))

    async def adelete(self, key: Any, version: int | None = None) -> bool:
        """Do the same as `delete`."""
        return await self._run_on_loop(plans.delete(self._place(key, version)))

    def incr(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        """Add to an integer atomically, and return the sum. A missing key raises `ValueError`."""
        return self._run(plans.incr(self._place(key, version), delta))

    async def aincr(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        """Do the same as `incr`."""
        return await self._run_on_loop(plans.incr(self._place(key, version), delta))

    def incr_version(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        """Move a value to another version, with the default timeout, and return that version."""
        return self._run(self._incr_version(key, delta, version))

    async def aincr_version(self, key: Any, delta: int = 1, version: int | None = None) -> int:
        """Do the same as `incr_version`."""
        return await self._run_on_loop(self._incr_version(key, delta, version))

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        """Return the values of those keys that exist."""
        return self._run(plans.get_many({self._place(key, version): key for key in keys}))

    async def aget_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        """Do the same as `get_many`."""
        return await self._run_on_loop(
            plans.get_many({self._place(key, version): key for key in keys})
        )

    def set_many(
        self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        """Store several values, and return the keys of those that are too large."""
        return self._run(self._set_many(data, timeout, version))

    async def aset_many(
        self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        """Do the same as `set_many`."""
        return await self._run_on_loop(self._set_many(data, timeout, version))

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        """Remove several keys."""
        self._run(plans.delete_many(self._place(key, version) for key in keys))

    async def adelete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        """Do the same as `delete_many`."""
        await self._run_on_loop(plans.delete_many(self._place(key, version) for key in keys))

    def clear(self) -> None:
        """Remove all keys of this back end's four namespaces, also the sessions."""
        self._run(plans.clear(self._layout.spaces))

    async def aclear(self) -> None:
        """Do the same as `clear`."""
        await self._run_on_loop(plans.clear(self._layout.spaces))


class MemoryCache(Cache):
    """The same cache for tests: it is in memory, and empty at the start of each test.

        CACHES = {"default": {"BACKEND": "rafthttp.contrib.django.MemoryCache"}}

    It never asks a real member. It takes the `OPTIONS` of `Cache`, and ignores `LOCATION` and the
    arguments of `Client`.
    """

    def _open(self, location: str | list[str] | None, options: dict[str, Any]) -> Caches:
        del location, options
        return caches_in_memory()


def _arguments(options: Mapping[str, Any], names: Iterable[str]) -> dict[str, Any]:
    return {name.lower(): options[name] for name in names if name in options}


@cache
def _warn_of_shared_keys() -> None:
    """Name aliases that share their namespaces. With Redis, each had its number in `LOCATION`."""
    first: dict[str, str] = {}
    for alias, params in settings.CACHES.items():
        if str(params.get("BACKEND")).startswith("rafthttp.contrib.django."):
            options = {str(name).upper(): one for name, one in params.get("OPTIONS", {}).items()}
            space = options.get("NAMESPACE") or params.get("KEY_PREFIX") or ""
            other = first.setdefault(repr((params.get("LOCATION") or "", space)), alias)
            if other != alias:
                _log.warning(
                    "CACHES: %r and %r share their keys and limits, and clear() on one empties"
                    " both. Give each its own KEY_PREFIX",
                    other,
                    alias,
                )
