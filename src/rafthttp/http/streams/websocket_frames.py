"""The WebSocket carrier (RFC 6455) for both sides, without I/O: handshake and frames.

The stream is a plain byte stream: it is sent in binary messages of any size, and the limits between
messages mean nothing. The subprotocol is `raft`. There is no compression, which would cost two
thirds of the throughput. `websocket_stream.py` and `http/incoming/asgi_websocket.py` do the I/O.

Whole binary messages are framed here, which takes about half the time that `websockets` needs. The
library handles all other frames.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import logging
import secrets
import struct
from collections.abc import Iterable
from typing import Final

from websockets.frames import CloseCode, Frame, Opcode
from websockets.protocol import CLIENT, OPEN, SERVER, Protocol

from rafthttp.http.headers import HEAD_SIZE_BYTES_MAX as HANDSHAKE_SIZE_BYTES_MAX
from rafthttp.http.headers import HeaderFields, Headers
from rafthttp.http.messages import Request
from rafthttp.http.security.signatures import SIGNATURE_HEADER
from rafthttp.http.streams.handshake import (
    RAFT_PROTOCOL,
    ClientHandshake,
    check_upgrade,
    switching_protocols,
)
from rafthttp.raft.errors import HandshakeError, RequestRefusedError

try:
    from websockets.speedups import apply_mask
except ImportError:  # neither a wheel nor a C compiler
    from websockets.utils import apply_mask

WEBSOCKET: Final = "websocket"
"""The token of the `Upgrade` header."""

MESSAGE_SIZE_BYTES_MAX: Final = 256 << 10
"""Largest message sent. Servers limit a message to 4 to 16 MiB, and hold it in memory as a
whole."""

RECEIVED_SIZE_BYTES_MAX: Final = 1 << 20
"""Largest message accepted, fragmented or not: four times the largest one sent."""

PING_SECONDS: Final = 20.0
"""A stream that has sent nothing for this time sends a ping: many proxies close idle connections
after 60 s, some after 30 s. A missing pong closes nothing: a peer that pauses its reading does not
read pings either, and RPCs have timeouts of their own."""

ACCEPT_GUID: Final = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
"""RFC 6455 §1.3."""

HEAD_SIZE_BYTES_MAX: Final = 14
"""Of a frame: two bytes, up to eight of length, four of mask (RFC 6455 §5.2)."""

WHOLE_BINARY: Final = 0x80 | Opcode.BINARY
"""The first byte of a message in one frame."""

_HEAD_16: Final = struct.Struct("!BBH")
_HEAD_64: Final = struct.Struct("!BBQ")

# The library formats every frame if its logger accepts debug records. An application that logs
# everything would pay for that with every RPC, so this logger never does.
_log: Final = logging.getLogger("rafthttp.http.frames")
_log.setLevel(logging.WARNING)


class WebSocketHandshake(ClientHandshake):
    """The WebSocket handshake on the side that dials; see `ClientHandshake`."""

    protocol = WEBSOCKET

    def __init__(self, path: str, headers: HeaderFields) -> None:
        key = base64.b64encode(secrets.token_bytes(16)).decode("ascii")
        self._expected = _accept_value(key)
        self._is_accepted = False
        self._expects_proof = any(name == SIGNATURE_HEADER for name, _ in headers)
        fields = (
            ("Sec-WebSocket-Version", "13"),
            ("Sec-WebSocket-Key", key),
            ("Sec-WebSocket-Protocol", RAFT_PROTOCOL),
        )
        super().__init__(path, (*headers, *fields))

    def receive(self, data: bytes) -> bool:
        """Take the bytes read (`ClientHandshake`). A signed request gets a signed reply."""
        if not self._is_accepted:
            if not super().receive(data):
                return False
            self._is_accepted = True
        elif data:
            self.leftover += data
        else:
            raise HandshakeError("the peer closed the stream before it proved who it is")
        return not self._expects_proof or self._read_proof()

    def _read_proof(self) -> bool:
        """Read the first message (`proof_message`), and take the response's headers from it."""
        data = self.leftover
        if len(data) < _HEAD_16.size:
            return False
        first, size, long_size = _HEAD_16.unpack_from(data)
        if first != 0x80 | Opcode.TEXT or size != 126 or long_size > HANDSHAKE_SIZE_BYTES_MAX:
            raise HandshakeError("the peer did not prove that it is a member", status=101)
        end = _HEAD_16.size + long_size
        if len(data) < end:
            return False
        lines = data[_HEAD_16.size : end].decode("latin-1").split("\n")
        fields = (line.partition(": ") for line in lines)
        self.response_headers = Headers([(name, value) for name, _, value in fields])
        self.leftover = data[end:]
        return True

    def _check_established(self, headers: Headers) -> None:
        """RFC 6455 §4.1, the client's checks 2 to 6."""
        super()._check_established(headers)
        if headers.get_all("Sec-WebSocket-Accept") != (self._expected,):
            raise HandshakeError("the 101 answers another WebSocket handshake", status=101)
        if headers.get_all("Sec-WebSocket-Protocol") != (RAFT_PROTOCOL,):
            raise HandshakeError("the server does not speak the subprotocol raft", status=101)
        if "Sec-WebSocket-Extensions" in headers:
            raise HandshakeError("the server uses an extension that was not offered", status=101)


def check_websocket_upgrade(request: Request) -> str:
    """Check that a GET asks for a raft stream over WebSocket (RFC 6455 §4.2.1); return its key.

    Raises:
        RequestRefusedError: 400, with the reason; 426 for another version of WebSocket.
    """
    check_upgrade(request, WEBSOCKET)
    headers = request.headers
    if headers.get_all("Sec-WebSocket-Version") != ("13",):
        version = (("Sec-WebSocket-Version", "13"),)
        raise RequestRefusedError(426, "only WebSocket version 13 is supported", headers=version)
    keys = headers.get_all("Sec-WebSocket-Key")
    if len(keys) != 1 or not _is_key(keys[0]):
        raise RequestRefusedError(400, "malformed Sec-WebSocket-Key")
    check_subprotocol(headers.tokens("Sec-WebSocket-Protocol"))
    return keys[0]


def check_subprotocol(offered: Iterable[str]) -> None:
    """Check that a client offers the subprotocol `raft`.

    Raises:
        RequestRefusedError: 400, it does not.
    """
    if RAFT_PROTOCOL not in offered:
        raise RequestRefusedError(400, "this endpoint needs the WebSocket subprotocol raft")


def switching_to_websocket(key: str, headers: HeaderFields) -> bytes:
    """Return the 101 that accepts a WebSocket. The caller has checked the key and the headers."""
    proof = ("Sec-WebSocket-Accept", _accept_value(key))
    fields = (proof, ("Sec-WebSocket-Protocol", RAFT_PROTOCOL), *headers)
    head = switching_protocols(WEBSOCKET, fields)
    text = proof_message(headers)
    return head if text is None else head + _text_frame(text)


def proof_message(headers: HeaderFields) -> str | None:
    """Return the text message in which a member proves who it is, or None if it does not sign.

    It is the first message of a stream and repeats the headers of the 101, because some ASGI
    servers drop them.
    """
    if all(name != SIGNATURE_HEADER for name, _ in headers):
        return None
    return "\n".join(f"{name}: {value}" for name, value in headers)


class Framing:
    """Reads and writes the frames of one connection, for one of its sides.

    Peers send the stream as binary messages of one frame. This class reads and writes those itself:
    it unmasks and delivers the payload as it arrives. The library gets all other frames, valid or
    not: fragments, pings, closes, errors.

    The caller writes everything that the methods return, in that order.

    Attributes:
        ended: Whether the peer has closed the stream or violated the protocol. The caller then
            writes what it got, and closes the connection.
        error: How the peer violated the protocol, or None.
    """

    def __init__(self, *, is_client: bool) -> None:
        self.ended = False
        self.error: str | None = None
        self._is_client = is_client
        self._protocol = Protocol(
            CLIENT if is_client else SERVER,
            state=OPEN,
            max_size=RECEIVED_SIZE_BYTES_MAX,
            logger=_log,
        )
        # State of the frame that is being received:
        self._head: bytes = b""  # the part of the next frame's head that has arrived
        self._left_bytes = 0  # payload of the current frame that has not arrived yet
        self._is_plain = False  # whether the current frame is a whole binary message
        self._mask: bytes = b""  # mask of the current frame, rotated to its next byte
        self._in_fragments = False  # whether a message has begun that a later frame will end

    def send(self, data: bytes | memoryview) -> bytes:
        """Frame bytes of the stream as one message; at most MESSAGE_SIZE_BYTES_MAX."""
        assert len(data) <= MESSAGE_SIZE_BYTES_MAX, "the caller splits the data into messages"
        return b"".join(self._message(data)) if self._protocol.state is OPEN else b""

    def receive(self, data: bytes | memoryview) -> tuple[bytes, bytes]:
        """Take the bytes read; return the bytes of the stream in them, and what to write.

        Pongs are to be written, and the last frame once the stream has `ended`. The caller bounds
        the pongs that wait for a peer that does not read: the latest ones are enough (RFC 6455
        §5.5.3).
        """
        if self.ended:
            return b"", b""
        view = memoryview(data)
        parts: list[bytes | memoryview] = []
        at = 0
        while at < len(view) and not self.ended:
            if self._left_bytes:
                part = view[at : at + self._left_bytes]
                at += len(part)
                self._left_bytes -= len(part)
                parts.append(self._unmask(part) if self._is_plain else self._feed_library(part))
            else:
                at = self._read_head(view, at)
        return b"".join(parts), b"".join(self._protocol.data_to_send())

    def ping(self) -> bytes:
        """Return a ping, so that proxies do not take the connection for idle."""
        if self._protocol.state is not OPEN:
            return b""
        self._protocol.send_ping(b"")
        return b"".join(self._protocol.data_to_send())

    def close(self, code: int = CloseCode.NORMAL_CLOSURE, reason: str = "") -> bytes:
        """Return the close frame, the last one."""
        if self._protocol.state is not OPEN:
            return b""
        self._protocol.send_close(code, reason)
        return b"".join(self._protocol.data_to_send())

    def _message(self, data: bytes | memoryview) -> tuple[bytes, bytes, bytes | memoryview]:
        """Return the parts of a message of one frame (RFC 6455 §5.2)."""
        size = len(data)
        mask_bit = 0x80 if self._is_client else 0
        if size < 126:
            head = bytes((WHOLE_BINARY, mask_bit | size))
        elif size < 1 << 16:
            head = _HEAD_16.pack(WHOLE_BINARY, mask_bit | 126, size)
        else:
            head = _HEAD_64.pack(WHOLE_BINARY, mask_bit | 127, size)
        if not self._is_client:
            return head, b"", data
        mask = secrets.token_bytes(4)
        return head, mask, apply_mask(data, mask)

    def _read_head(self, view: memoryview, at: int) -> int:
        """Read a frame's head, or the part of it that has arrived; return where it ends."""
        before = len(self._head)
        head = self._head + view[at : at + HEAD_SIZE_BYTES_MAX - before]
        if len(head) < 2:
            self._head = head
            return len(view)
        mask_at = 2
        size = head[1] & 0x7F
        if size >= 126:
            mask_at = 4 if size == 126 else 10
            size = int.from_bytes(head[2:mask_at], "big")
        is_masked = head[1] >= 0x80
        end = mask_at + 4 if is_masked else mask_at
        if len(head) < end:
            self._head = head
            return len(view)
        self._head = b""
        self._left_bytes = size
        self._is_plain = (
            head[0] == WHOLE_BINARY
            and is_masked is not self._is_client
            and size <= RECEIVED_SIZE_BYTES_MAX
            and not self._in_fragments
        )
        if self._is_plain:
            self._mask = head[mask_at:end]
        else:
            if head[0] & 0x0F < Opcode.CLOSE:
                self._in_fragments = head[0] < 0x80
            self._feed_library(head[:end])  # returns nothing: the payload comes later
        return at + end - before

    def _unmask(self, part: memoryview) -> bytes | memoryview:
        """Return the bytes of the stream in a part of a plain frame."""
        if self._is_client:
            return part
        mask = self._mask
        rotation = len(part) % 4
        if rotation:
            self._mask = mask[rotation:] + mask[:rotation]
        return apply_mask(part, mask)

    def _feed_library(self, data: bytes | memoryview) -> bytes:
        """Pass a frame or a part of it to the library; return the bytes of the stream in it."""
        protocol = self._protocol
        protocol.receive_data(bytes(data))
        parts: list[bytes] = []
        for frame in protocol.events_received():
            assert isinstance(frame, Frame), "the library handles no handshake here"
            if frame.opcode is Opcode.BINARY or frame.opcode is Opcode.CONT:
                # Fragments are delivered as they arrive: the ends of messages mean nothing.
                parts.append(bytes(frame.data))
            elif frame.opcode is Opcode.TEXT:
                self.error = "it sent a text message; only binary messages are allowed"
                protocol.fail(CloseCode.UNSUPPORTED_DATA, "binary messages only")
                break
        if self.error is None and protocol.parser_exc is not None:
            self.error = str(protocol.parser_exc)
        self.ended = protocol.state is not OPEN
        return b"".join(parts)


def _text_frame(text: str) -> bytes:
    """Return a text message of a server (RFC 6455 §5.2)."""
    payload = text.encode("latin-1")
    assert 126 <= len(payload) < 1 << 16, "a signature has more than 200 characters"
    return _HEAD_16.pack(0x80 | Opcode.TEXT, 126, len(payload)) + payload


def _accept_value(key: str) -> str:
    # RFC 6455 §4.2.2: it proves that the server has read the request; it protects no secret.
    digest = hashlib.sha1(key.encode("ascii") + ACCEPT_GUID, usedforsecurity=False).digest()
    return base64.b64encode(digest).decode("ascii")


def _is_key(text: str) -> bool:
    try:
        return len(base64.b64decode(text, validate=True)) == 16
    except (binascii.Error, ValueError):
        return False
