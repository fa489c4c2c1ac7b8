"""Convert keys and values to what the cluster keeps, and back. Only this module uses `pickle`.

An integer of 64 bits stays one, so that the cluster can add to it. Any other value becomes `_MARK`,
a signature, and a pickle. The signature also covers the namespace and the key.
"""

from __future__ import annotations

import hashlib
import hmac
import pickle
from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Final

from rafthttp.features.cache.arguments import Value, checked_key
from rafthttp.features.cache.records import INTEGER_MAX, INTEGER_MIN
from rafthttp.raft.errors import ConfigError

_HASHED: Final = "sha256:"
REMOVAL_SECONDS: Final = 10.0
"""How long a caller that dies while it removes an untrusted value keeps others from doing so."""

_MARK: Final = b"dj1:"
_PICKLE_AT: Final = len(_MARK) + 32
_PROTOCOL: Final = 5
"""Not the highest, because the hosts of one cluster may run different versions of Python."""
_PURPOSE: Final = b"rafthttp.contrib.django"


class UntrustedValueError(Exception):
    """A stored value must not be unpickled. The text says why."""


def hashed(text: str) -> str:
    """Return a short key that stands for any text."""
    return _HASHED + hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest()


def storable(key: str) -> str:
    """Return a key, or its hash if the cluster cannot keep it."""
    try:
        return hashed(key) if key.startswith(_HASHED) else checked_key(key)
    except ConfigError:
        return hashed(key)


def encode(
    secret: bytes,
    namespace: str,
    key: str,
    value: object,
    dumps: Callable[[object], bytes] | None = None,
) -> Value:
    """Return what the cluster keeps for a value. `dumps` replaces the function of `pickle`."""
    if type(value) is int and INTEGER_MIN <= value <= INTEGER_MAX:
        return value
    pickled = pickle.dumps(value, _PROTOCOL) if dumps is None else dumps(value)
    return b"".join((_MARK, _signature(secret, namespace, key, pickled), pickled))


def verify(secrets: Iterable[bytes], namespace: str, key: str, stored: Value) -> int | memoryview:
    """Return the integer or the pickle in a stored value, or raise `UntrustedValueError`."""
    if isinstance(stored, int):
        return stored
    if isinstance(stored, str) or not stored.startswith(_MARK):
        raise UntrustedValueError(
            "it has no signature, so another program wrote it. Give that program another namespace"
        )
    signature, pickled = stored[len(_MARK) : _PICKLE_AT], memoryview(stored)[_PICKLE_AT:]
    for secret in secrets:
        if hmac.compare_digest(signature, _signature(secret, namespace, key, pickled)):
            return pickled
    raise UntrustedValueError(
        "it was signed with another SECRET_KEY, or was altered. Give all hosts the same SECRET_KEY,"
        " keep an earlier one in SECRET_KEY_FALLBACKS, and give each project its own KEY_PREFIX"
    )


def decode(verified: int | memoryview) -> object:
    """Return the value for a result of `verify`."""
    return verified if isinstance(verified, int) else pickle.loads(verified)  # noqa: S301


def _signature(secret: bytes, namespace: str, key: str, pickled: bytes | memoryview) -> bytes:
    signer = _signer(secret).copy()
    signer.update(f"{len(namespace)}:{namespace}{len(key)}:{key}".encode())
    signer.update(pickled)
    return signer.digest()


@lru_cache(maxsize=32)
def _signer(secret: bytes) -> hmac.HMAC:
    return hmac.new(hmac.digest(secret, _PURPOSE, "sha256"), digestmod="sha256")
