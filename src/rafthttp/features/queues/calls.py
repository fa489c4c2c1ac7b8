"""Checks the arguments of each call of a queue or a broadcast, and turns it into an operation.

It waits for nothing, so nodes, blocking clients and async clients share it. Each has a method
`_ask`, which takes a `QueueCall` and returns its result.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from functools import cache
from hashlib import sha256
from typing import Any, ClassVar, Generic, TypeAlias, TypeVar
from uuid import UUID

from msgspec import msgpack

from rafthttp.features.queues import operations, records
from rafthttp.features.requests import Use
from rafthttp.raft.errors import ConfigError, EntryTooLargeError, QueueFullError, one_line
from rafthttp.raft.support.durations import Duration, seconds_of
from rafthttp.state.expiring import TTL_SECONDS_MAX

_T = TypeVar("_T")


class QueueCall(Generic[_T]):
    """One call, which implements `FeatureCall`. `gives` is the type of its result."""

    kind: ClassVar[type[Use]] = operations.UseQueues

    def __init__(self, operation: operations.Operation, gives: Any) -> None:
        self.operation = operation
        self.data = operations.encode(operation)
        self.is_stale = False
        self.after: int | None = None
        self._decode = _decoder(gives)

    def result(self, answer: bytes) -> _T:
        """Return the result in an answer, or raise `QueueFullError`."""
        result: _T
        result, refusal = self._decode(answer)
        if refusal:
            raise QueueFullError(refusal)
        return result


Ask: TypeAlias = Callable[[QueueCall[Any]], Awaitable[Any]]
"""Carries out a call, and returns its result."""


@cache
def _decoder(gives: Any) -> Callable[[bytes], Any]:
    return msgpack.Decoder(tuple[gives | None, str]).decode


def put(
    queue: str,
    body: bytes,
    *,
    priority: int = 0,
    delay: Duration = 0,
    expires: Duration | None = None,
    key: str | int | UUID | None = None,
    length_max: int = 0,
    is_sequel: bool = False,
) -> QueueCall[int]:
    """Return the call that adds a message, and returns its number.

    Args:
        queue: its name.
        body: of the message.
        priority: the highest is handed out first.
        delay: until it may be handed out.
        expires: the time after which it is dropped, unless a consumer holds it.
        key: if a message with this key was not yet handed out, the call only returns its number.
        length_max: refuse it if so many messages wait; 0 for no such limit.
        is_sequel: whether a running task sends it. Then the limits in bytes count twice.
            If `length_max` is also `records.UNLIMITED`, no limit counts.
    """
    made = build_put(queue, check_body(body), priority, delay, expires, key, length_max, is_sequel)
    return QueueCall(made, int)


def build_put(
    queue: str,
    body: bytes,
    priority: int,
    delay: Duration,
    expires: Duration | None,
    key: str | int | UUID | None,
    length_max: int = 0,
    is_sequel: bool = False,
) -> operations.Put:
    """Check the arguments of `put`, except the size of the body."""
    return operations.Put(
        check_name(queue),
        body,
        check_number(priority, "priority", -records.PRIORITY_MAX, records.PRIORITY_MAX),
        to_nanoseconds(delay, "delay"),
        None if expires is None else to_nanoseconds(expires, "expires"),
        "" if key is None else _key(key),
        check_number(length_max, "length_max"),
        bool(is_sequel),
    )


def publish(topic: str, body: bytes) -> QueueCall[int]:
    """Return the call that broadcasts a body, and returns the log index."""
    return QueueCall(operations.Publish(check_name(topic, "the topic"), check_body(body)), int)


def purge(queue: str, *, dead: bool = False) -> QueueCall[int]:
    """Return the call that removes the messages that nobody holds, or the dead letters."""
    return QueueCall(operations.Purge(check_name(queue), bool(dead)), int)


def revive(queue: str, numbers: Iterable[int] | None = None) -> QueueCall[int]:
    """Return the call that lets dead letters wait again; by default all of the queue."""
    if numbers is not None:
        numbers = [check_number(one, "a message's number") for one in dict.fromkeys(numbers)]
        check_number(len(numbers), "the count of numbers", most=records.DEAD_MAX)
    return QueueCall(operations.Revive(check_name(queue), numbers), int)


def set_limit(queue: str | None, size_bytes: int) -> QueueCall[None]:
    """Return the call that sets the limit of a queue, or of all together. 0 is the default."""
    name = "" if queue is None else check_name(queue)
    return QueueCall(operations.Limit(name, check_number(size_bytes, "the limit")), int)


def read_stats(
    queue: str | None = None, *, prefix: str = "", after: str = ""
) -> QueueCall[list[records.Figures]]:
    """Return the call that reads one queue, or up to 1,000 by their names, behind `after`."""
    name = None if queue is None else check_name(queue)
    count = operations.Count(name, prefix and check_name(prefix), after and check_name(after))
    return QueueCall(count, list[records.Figures])


def peek(queue: str, *, dead: bool = False, count: int = 20) -> QueueCall[list[records.Peeked]]:
    """Return the call that reads the first messages or dead letters of a queue."""
    count = check_number(count, "count", most=operations.LISTED_MAX)
    return QueueCall(operations.Peek(check_name(queue), bool(dead), count), list[records.Peeked])


def find(queue: str, number: int) -> QueueCall[records.Peeked | None]:
    """Return the call that reads a whole message or dead letter. Release 0.6 does not know it."""
    number = check_number(number, "a message's number")
    return QueueCall(operations.Find(check_name(queue), number), records.Peeked)


def check_name(
    name: object, what: str = "the name of the queue", length_max: int = records.NAME_LENGTH_MAX
) -> str:
    """Return a name as a plain `str`, or raise `TypeError` or `ConfigError`."""
    if not isinstance(name, str):
        raise TypeError(f"{what} must be a str, not {type(name).__name__}")
    name = str.__str__(name)  # also the value of an enum
    if not 0 < len(name) <= length_max:
        raise ConfigError(f"{what} has {len(name):,} characters; it must have 1 to {length_max:,}")
    try:
        name.encode()
    except UnicodeEncodeError:
        raise ConfigError(f"{what} is no valid Unicode: {one_line(name)}") from None
    return name


def check_number(number: object, what: str, least: int = 0, most: int = (1 << 63) - 1) -> int:
    """Return a plain `int`, or raise `TypeError` or `ConfigError`."""
    if not isinstance(number, int):
        raise TypeError(f"{what} must be an int, not {type(number).__name__}")
    if not least <= number <= most:
        raise ConfigError(f"{what} is {number}; it must be from {least:,} to {most:,}")
    return int(number)


def to_nanoseconds(duration: Duration, what: str) -> int:
    """Return a duration in nanoseconds. A negative one has passed, so it counts as 0."""
    seconds = seconds_of(duration, what)
    if not seconds <= TTL_SECONDS_MAX:
        raise ConfigError(f"{what} is {duration}; it must be at most 100 years")
    return round(max(seconds, 0) * 1e9)


def _key(key: object) -> str:
    """Return a key that can be stored. Any text is one, as it often comes from a visitor."""
    if isinstance(key, int | UUID):
        key = str(key)
    if not isinstance(key, str):
        raise TypeError(f"key must be a str, an int or a UUID, not {type(key).__name__}")
    text = str.__str__(key)
    if 0 < len(text) <= records.KEY_LENGTH_MAX and text.isprintable():
        return text
    return _hashed(text)


def stored_key(key: str) -> str:
    """Return the key of a `Put` as the state has it from `CHECKED_TASKS` on.

    Which characters beyond ASCII are printable depends on the version of Python. So one process
    may have hashed a key that another has kept.
    """
    return key if key.isascii() else _hashed(key)


def _hashed(text: str) -> str:
    return "\0" + sha256(text.encode(errors="surrogatepass")).hexdigest()


def check_body(body: bytes) -> bytes:
    """Return a body as plain `bytes`, or raise `TypeError` or `EntryTooLargeError`."""
    if not isinstance(body, bytes):
        raise TypeError(f"the body of a message must be bytes, not {type(body).__name__}")
    if len(body) > records.BODY_SIZE_BYTES_MAX:
        raise EntryTooLargeError(
            f"the message has {len(body):,} bytes, and at most {records.BODY_SIZE_BYTES_MAX:,} are"
            " allowed. Nothing was done. Store the data elsewhere, and send its name"
        )
    return bytes(body)
