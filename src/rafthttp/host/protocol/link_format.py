"""What an ASGI worker and its member send each other, behind `Hello` and `Welcome`.

Each direction has one kind of message, whose parts are all optional. One message so carries all
that an event-loop iteration has to say, and a later release can add parts.

An *epoch* is a series of states that follow from each other by log entries. The member counts the
epochs of each connection from 1. A new one begins when a snapshot or a backup replaces the member's
state, and when the worker asks to be loaded again. Indexes are only comparable within an epoch.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Callable
from typing import Any, Final, Generic, TypeVar, cast
from zlib import crc32

import msgspec

from rafthttp.member.forwarding.format import Failure
from rafthttp.raft.types import Index, Log

_LENGTH: Final = struct.Struct(">I")
_ENCODER: Final = msgspec.msgpack.Encoder()

_T = TypeVar("_T")


class Begin(msgspec.Struct, frozen=True):
    """A worker's first message.

    Attributes:
        digest: of what its program knows.
        index: of the last entry that its copy has from an earlier member, or 0.
        mark: the `mark_of` that entry; empty if the copy has it from a snapshot.
    """

    digest: bytes
    index: Index = 0
    mark: str = ""


class ToMember(msgspec.Struct, omit_defaults=True):
    """Each request begins with its number and its timeout in seconds.

    Attributes:
        begin: see `Begin`.
        reload: the copy differs, and needs a snapshot of the present state.
        applies: each has a command in its envelope.
        reads: they ask for a read index.
        calls: each has a name and a body, for `answer_call`.
    """

    begin: Begin | None = None
    reload: bool = False
    applies: list[tuple[int, float, bytes]] = []
    reads: list[tuple[int, float]] = []
    calls: list[tuple[int, float, str, bytes]] = []


class Answer(msgspec.Struct, array_like=True, gc=False):
    """The end of a request. Its caller goes on once the copy has `index` of `epoch`, or at once."""

    number: int
    result: Any = None
    epoch: int = 0
    index: Index = 0
    failure: Failure | None = None


class Start(msgspec.Struct, frozen=True):
    """Where the next records follow: the copy is at `index` of `epoch`.

    Attributes:
        epoch: see above.
        index: see above.
        is_kept: whether the copy stays as it is. If not, it becomes the snapshot in the pieces
            before, or the initial state if there were none.
    """

    epoch: int
    index: Index
    is_kept: bool = False


class ToWorker(msgspec.Struct, omit_defaults=True):
    """The copy takes the first five parts in this order. A piece or a start comes alone.

    Attributes:
        piece: of a snapshot.
        start: see `Start`.
        records: the next entries of the log.
        checksum: index and checksum of the member's `History`, behind these records.
        results: its checksum of results at that index.
        is_ready: the copy now has all that the member had applied when the worker came.
        answers: to requests.
        status: see `status_of`.
        failure: with `status`: why the member's server has stopped for good.
    """

    piece: bytes = b""
    start: Start | None = None
    records: list[bytes] = []
    checksum: tuple[Index, int] | None = None
    results: int = 0
    is_ready: bool = False
    answers: list[Answer] = []
    status: bytes | None = None
    failure: str | None = None


def mark_of(log: Log) -> str:
    """Return what tells an entry from one with the same index in another log.

    Within a cluster, the term proves that all entries before are the same (Raft §5.3). The time
    tells clusters apart: a member without a data directory begins a new one at each start.
    """
    return f"{log.term} {log.appended_at_ns} {crc32(log.data)}"


class Channel(asyncio.Protocol, Generic[_T]):
    """One end of the connection.

    Args:
        kind: of the messages that arrive.
        on_message: gets each, with its size in bytes.
        on_received: called after the messages that have arrived together.

    Attributes:
        transport: of the connection, once it is made.
        has_room: set unless the other end has stopped reading.
        is_lost: set when the connection has ended.
    """

    transport: asyncio.Transport

    def __init__(
        self,
        kind: type[_T],
        on_message: Callable[[_T, int], None],
        on_received: Callable[[], None] = lambda: None,
    ) -> None:
        self._decode = msgspec.msgpack.Decoder(kind).decode
        self._on_message, self._on_received = on_message, on_received
        self._buffer = bytearray()
        self.has_room = asyncio.Event()
        self.is_lost = asyncio.Event()

    def send(self, message: object) -> bool:
        """Write a message. Return False if the connection has ended, and nothing was sent."""
        if self.transport.is_closing():
            return False
        data = _ENCODER.encode(message)
        self.transport.write(_LENGTH.pack(len(data)) + data)
        return True

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keep the transport (`asyncio.Protocol`)."""
        self.transport = cast("asyncio.Transport", transport)
        self.has_room.set()

    def data_received(self, data: bytes) -> None:
        """Pass on all complete messages. After an exception, the loop logs it and disconnects."""
        buffer = self._buffer
        buffer += data
        while len(buffer) >= _LENGTH.size:
            end = _LENGTH.size + _LENGTH.unpack_from(buffer)[0]
            if len(buffer) < end:
                break
            message = self._decode(buffer[_LENGTH.size : end])
            del buffer[:end]
            self._on_message(message, end)
        self._on_received()

    def pause_writing(self) -> None:
        """Clear `has_room` (`asyncio.Protocol`)."""
        self.has_room.clear()

    def resume_writing(self) -> None:
        """Set `has_room` (`asyncio.Protocol`)."""
        self.has_room.set()

    def connection_lost(self, exc: Exception | None) -> None:
        """Set `is_lost` (`asyncio.Protocol`)."""
        self.is_lost.set()
