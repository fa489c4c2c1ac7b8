"""The requests that a `Client` sends to a member, as the body of `call` or `PUT ?op=call`.

A body is msgpack `[seconds, [kind, field, ...]]`: how long the member may take, and one of the
requests below. A later release may add fields at the end. The response is that of one forwarded
command (`forwarding/format.py`). Every request may be sent again, to any member.
"""

from __future__ import annotations

from typing import Annotated, Final, TypeAlias

from msgspec import Meta, Raw, Struct, msgpack

from rafthttp.state.builtin.cache.records import OPERATION_SIZE_BYTES_MAX
from rafthttp.state.locks.claims import (
    CHANGES_MAX,
    CLAIMS_MAX,
    FENCES_MAX,
    NAME_LENGTH_MAX,
    TTL_SECONDS_MIN,
)
from rafthttp.state.sessions.envelope import SessionRequest

CALL: Final = "call"

SECONDS_MAX: Final = 3600.0
"""The longest time for which a member works on one request."""

WAIT_SECONDS_MAX: Final = 2.0
"""How long one request waits for a lock. A web server that stops waits for such requests."""


class _ClientRequest(Struct, array_like=True, tag=str.lower, frozen=True):
    pass


class Open(_ClientRequest, frozen=True):
    """Open a session. The answer is its key."""


class Call(_ClientRequest, frozen=True):
    """Call a command or a query of the application in format 1, as earlier releases do.

    Attributes:
        name: of the method.
        arguments: those that the caller gave. The member adds its own defaults, so the client may
            be of another release.
        request_id: lets a command be applied once; None for a query.
    """

    name: str
    arguments: dict[str, Raw]
    request_id: str | SessionRequest | None


class Invoke(_ClientRequest, frozen=True):
    """Call a command or a query of the application. `state.encoding.results` has the answer.

    The answer is nil if the member needs the `description`; nothing was done then. A member of an
    earlier release answers 400, and gets a `Call`.

    Attributes:
        name: of the method.
        arguments: those that the caller gave, as in the log. The member adds its own defaults.
        request_id: as for `Call`.
        fingerprint: the SHA-256 of `Method.encode_given`, if the request id is a key.
        base: the name of the class from which the caller took the method.
        caller: the id of the description.
        description: of the client's class (`state.encoding.callers`), or empty.
        is_stale: whether a query may be answered from a copy that is behind. A member of an earlier
            release ignores it. A command with it gets 400.
    """

    name: str
    arguments: bytes
    request_id: str | SessionRequest | None
    fingerprint: bytes
    base: str
    caller: bytes
    description: bytes
    is_stale: bool = False


class Acquire(_ClientRequest, frozen=True):
    """Call `Locks.acquire`, and wait at most `wait` seconds until the lock is held.

    The answer is the fence, and the owner of the lock if that is still another process.
    """

    name: Annotated[str, Meta(max_length=NAME_LENGTH_MAX)]
    request: Annotated[str, Meta(max_length=64)]
    ttl: Annotated[float, Meta(ge=TTL_SECONDS_MIN)]
    wait: Annotated[float, Meta(ge=0, le=WAIT_SECONDS_MAX)]


class Renew(_ClientRequest, frozen=True):
    """Renew a claim. The answer is whether it still exists."""

    fence: int


class Release(_ClientRequest, frozen=True):
    """Call `Locks.withdraw`."""

    name: str
    request: Annotated[str, Meta(max_length=64)]  # the state keeps it


# A member of an earlier release answers 400 to the requests below, and gets those above.


class Change(_ClientRequest, frozen=True):
    """Carry out several requests in their order, without waiting for a lock.

    The answer has one item for each: its own answer, or a text if the cluster is overloaded.
    """

    changes: Annotated[list[Acquire | Release], Meta(max_length=CHANGES_MAX)]


class RenewAll(_ClientRequest, frozen=True):
    """Renew claims. The answer has the fences of those that still exist."""

    fences: Annotated[list[int], Meta(max_length=FENCES_MAX)]


class Wait(_ClientRequest, frozen=True):
    """Wait at most `wait` seconds until one of these claims holds its lock, or is removed.

    It writes nothing to the log. The answer has the fences of the holders, those of the removed
    claims, and the seconds for which the client should not ask again.
    """

    fences: Annotated[list[int], Meta(max_length=CLAIMS_MAX)]
    wait: Annotated[float, Meta(ge=0, le=WAIT_SECONDS_MAX)]


class Look(_ClientRequest, frozen=True):
    """Call `Claims.queue`. The answer is its result."""

    name: str
    fence: int
    is_current: bool


class UseCache(_ClientRequest, frozen=True):
    """Read or change the cache. `state.builtin.cache.operations` has the operation and the answer.

    A member of an earlier release answers 400.

    Attributes:
        operation: encoded.
        request_id: lets a change be applied once; None for a read.
        is_stale: whether a read may be answered from a copy that is behind.
    """

    operation: Annotated[bytes, Meta(max_length=OPERATION_SIZE_BYTES_MAX)]
    request_id: SessionRequest | None
    is_stale: bool


LockRequest: TypeAlias = Acquire | Renew | Release | Change | RenewAll | Wait | Look
ClientRequest: TypeAlias = Open | Call | Invoke | UseCache | LockRequest

decode_request: Final = msgpack.Decoder(
    tuple[Annotated[float, Meta(gt=0, le=SECONDS_MAX)], ClientRequest]
).decode
