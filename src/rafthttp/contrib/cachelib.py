"""A cache for the package `cachelib`, and so for Flask-Caching and Flask-Session."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from datetime import timedelta
from functools import partial
from typing import Any, Final

from rafthttp.contrib import signing
from rafthttp.contrib.clients import cluster_for, never_definite
from rafthttp.features.cache.arguments import Value
from rafthttp.features.cache.requests import Requests
from rafthttp.features.cache.scans import Scanner, escaped
from rafthttp.raft.errors import ConfigError
from rafthttp.raft.support.bounded_log import BoundedLog

try:
    from cachelib import BaseCache
    from cachelib.serializers import BaseSerializer
except ImportError as error:
    raise ImportError(
        "rafthttp.contrib.cachelib needs cachelib: pip install 'raft-http[cachelib]'"
    ) from error

__all__ = ["Cache"]

_log: Final = BoundedLog(logging.getLogger("rafthttp.contrib.cachelib"))


class Cache(BaseCache):
    """The keys of one namespace. A call raises `RaftError` if the cluster fails.

    Args:
        secret_key: signs the pickled values. A value with another signature counts as missing.
        default_timeout: the lifetime of keys; 0 means for ever.
        namespace: `clear` empties it, so give sessions their own.
        size_max: its limit.
        key_prefix: begins each key. `clear` spares others, and keys beyond 1,024 characters.
        members: their addresses. By default they are found as for Django's cache.
        ignore_delete_many_errors: that of `cachelib`.
        local_reads: whether a member's host reads shared memory; as for `node.cache.namespace`.
        options: `key_file`, `tls`, `path`, `headers` and `timeout` of `Client`.

    Attributes:
        serializer: one of `cachelib`, in place of `pickle`. Its bytes are signed, too.

    Raises:
        ConfigError: an argument is not valid.
    """

    serializer: BaseSerializer | None = None

    def __init__(
        self,
        secret_key: str | bytes,
        default_timeout: int | timedelta = 300,
        *,
        namespace: str = "cachelib",
        size_max: int | str | None = None,
        key_prefix: str | None = None,
        members: str | Sequence[str] | None = None,
        ignore_delete_many_errors: bool = True,
        local_reads: bool = True,
        **options: Any,
    ) -> None:
        if not secret_key or not isinstance(secret_key, str | bytes):
            raise ConfigError("secret_key must be text or bytes, such as Flask's app.secret_key")
        super().__init__(default_timeout, ignore_delete_many_errors)
        self._secret = secret_key.encode() if isinstance(secret_key, str) else secret_key
        self._name = namespace
        self.key_prefix = key_prefix or ""
        self._keys = cluster_for(members, **options).blocking.namespace(
            namespace, size_max=size_max, local_reads=local_reads
        )

    def _key(self, key: str) -> str:
        return signing.storable(self.key_prefix + key)

    def _ttl(self, timeout: int | timedelta | None) -> int | timedelta | None:
        return (self.default_timeout if timeout is None else timeout) or None

    def _encoded(self, key: str, value: object) -> Value:
        dumps = None if self.serializer is None else partial(_serialized, self.serializer)
        return signing.encode(self._secret, self._name, key, value, dumps)

    def _trusted(self, key: str) -> int | memoryview | None:
        if (stored := self._keys.get(key)) is None:
            return None
        try:
            return signing.verify([self._secret], self._name, key, stored)
        except signing.UntrustedValueError:
            text = "A value in the namespace %r counts as missing: this secret_key did not sign it."
            _log.warning(text, self._name)
            return None

    def get(self, key: str) -> Any:
        """Return the value of a key, or None."""
        found = self._trusted(self._key(key))
        if isinstance(found, memoryview) and self.serializer is not None:
            return self.serializer.loads(bytes(found))
        return None if found is None else signing.decode(found)

    def has(self, key: str) -> bool:
        """Return whether `get` would find a value."""
        return self._trusted(self._key(key)) is not None

    @never_definite()
    def set(self, key: str, value: Any, timeout: int | timedelta | None = None) -> bool:
        """Store a value. One beyond 4 MiB raises `EntryTooLargeError`."""
        key = self._key(key)
        self._keys.set(key, self._encoded(key, value), self._ttl(timeout))
        return True

    @never_definite()
    def add(self, key: str, value: Any, timeout: int | timedelta | None = None) -> bool:
        """Store a value if the key is missing, atomically, and return whether it was stored."""
        key = self._key(key)
        add = partial(self._keys.add, key, self._encoded(key, value), self._ttl(timeout))
        if add():
            return True
        # A value with another signature counts as missing. Only one caller may remove it.
        if self._trusted(key) is not None:
            return False
        claim = f"{signing.hashed(key)}/removal"
        if not self._keys.add(claim, 1, signing.REMOVAL_SECONDS):
            return False
        if self._keys.get(key) is not None and self._trusted(key) is None:
            self._keys.delete(key)
        self._keys.delete(claim)
        return add()

    def delete(self, key: str) -> bool:
        """Remove a key, and return whether it existed."""
        return self._keys.delete(self._key(key))

    @never_definite()
    def clear(self) -> bool:
        """Remove all keys of the namespace that have the prefix."""
        if not self.key_prefix:
            self._keys.clear()
            return True
        scanner = Scanner(Requests(self._name), f"{escaped(self.key_prefix)}*")
        while not scanner.is_done:
            if found := scanner.take(self._keys.internals.run(scanner.request())):
                self._keys.delete_many(found)
        return True

    def inc(self, key: str, delta: int = 1) -> int:
        """Add to an integer atomically. A missing key begins at 0, with the default timeout."""
        return self._keys.incr(self._key(key), delta, ttl=self._ttl(None))

    def dec(self, key: str, delta: int = 1) -> int:
        """Subtract from an integer, as `inc` adds."""
        return self.inc(key, -delta)


def _serialized(serializer: BaseSerializer, value: object) -> bytes:
    if (data := serializer.dumps(value)) is None:  # it has logged the reason
        raise TypeError(
            f"{type(serializer).__name__} cannot serialize the value; nothing was stored"
        )
    return data
