"""Send the head of a response and a small body in one packet.

uvicorn writes them one by one. The second system call, and the second time that the client wakes
up, cost more than a small request itself.
"""

from __future__ import annotations

import asyncio
from typing import Any, Final

_BODY_SIZE_BYTES_MAX: Final = 32 << 10
"""To copy a larger body would cost about as much as the system call."""


class JoinedWrites:
    """A transport that keeps the head of a 200 until the next write or event-loop iteration."""

    __slots__ = ("_head", "_loop", "_transport")

    def __init__(self, transport: asyncio.Transport, loop: asyncio.AbstractEventLoop) -> None:
        self._transport = transport
        self._loop = loop
        self._head = b""

    def __getattr__(self, name: str) -> Any:
        self.flush()  # before `close`, for example
        return getattr(self._transport, name)

    def write(self, data: bytes) -> None:
        """Write bytes, behind all that were written before."""
        if not self._head:
            if data[:12] == b"HTTP/1.1 200":
                self._head = bytes(data)
                self._loop.call_soon(self.flush)  # the body of a stream may come much later
                return
        elif len(data) <= _BODY_SIZE_BYTES_MAX:
            data, self._head = self._head + data, b""
        else:
            self.flush()
        self._transport.write(data)

    def flush(self) -> None:
        """Write the head, if one is kept."""
        if self._head and not self._transport.is_closing():
            self._transport.write(self._head)
        self._head = b""
