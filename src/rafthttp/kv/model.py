"""What the key-value service and its client both know: keys, conditions and events."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from typing import Final, NamedTuple

# Long enough for any path in a file system (PATH_MAX is 4096). Percent-encoded, a key takes up to
# three times as many bytes, which is below the 64 KiB that HTTP servers allow for a request line.
KEY_SIZE_BYTES_MAX: Final = 4096


class BadRequestError(ValueError):
    """The key, a parameter or a header is invalid."""


class ConditionFailedError(Exception):
    """The present value is not the one that the request expected. Nothing was changed."""


@dataclass(frozen=True, slots=True)
class KeyInfo:
    """A key and the size of its value."""

    key: str
    size: int

    def __getitem__(self, position: int) -> str | int:
        """Index or unpack this as a tuple, which is deprecated."""
        from rafthttp.compat.warn import deprecated

        deprecated("KeyInfo as a tuple", "write info.key and info.size")
        return (self.key, self.size)[position]


@dataclass(frozen=True, slots=True)
class Event:
    """One event of a watch.

    Attributes:
        index: position in the log, after which a watch can resume on any node.
        type: `put`, `delete`, or `reset` if earlier changes are not known: read the keys again.
        key: the key that was written or deleted.
        value: the value of a `put`, if it has at most 64 KiB.
    """

    index: int
    type: str
    key: str | None = None
    value: bytes | None = None


class Condition(NamedTuple):
    """The ETags in `If-Match` and `If-None-Match` (RFC 9110 §13.1). `*` matches every value."""

    match: list[str]
    none_match: list[str]

    def check(self, value: bytes | None) -> None:
        """Raise `ConditionFailedError` unless this holds for a value; None is a missing key."""
        tags = set[str]() if value is None else {"*", etag(value)}
        if self.match and tags.isdisjoint(self.match):
            reason = "has another value" if tags else "does not exist"
            raise ConditionFailedError(f"the key {reason} (If-Match); nothing was changed")
        if not tags.isdisjoint(self.none_match):
            raise ConditionFailedError("the key exists (If-None-Match); nothing was changed")


def etag(value: bytes) -> str:
    """Return the ETag of a value: its SHA-256, in quotes."""
    return f'"{hashlib.sha256(value).hexdigest()}"'


def check_key(key: str) -> str:
    """Return the key, or raise `BadRequestError` if it is empty, too long, or has surrogates."""
    try:
        size = len(key.encode())
    except UnicodeEncodeError as error:
        raise BadRequestError("the key is not valid UTF-8") from error
    if not size:
        raise BadRequestError("the key is empty")
    if size > KEY_SIZE_BYTES_MAX:
        raise BadRequestError(f"the key has {size} bytes; at most {KEY_SIZE_BYTES_MAX} are allowed")
    return key
