"""uvicorn's protocol class for httptools, able to hand over its socket; see `uvicorn.py`.

A separate module because httptools may not be installed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol

from rafthttp.http.servers.uvicorn import HEAD_SIZE_BYTES_MAX, PIPELINED_MAX, HandOver

if TYPE_CHECKING:
    # The two base classes declare `conn` and `parser` differently; only the common part is used.
    class RaftHttpToolsProtocol(HttpToolsProtocol):
        """uvicorn's protocol class for httptools, able to hand over its socket."""
else:

    class RaftHttpToolsProtocol(HandOver, HttpToolsProtocol):
        """uvicorn's protocol class for httptools, able to hand over its socket."""

        _in_head = False
        # Bytes that the parser got since it last reported a head, a piece of a body, or the end.
        _held_size = 0
        # The requests that were unanswered when the last one was pipelined behind them.
        _earlier = ()

        def connection_lost(self, exc: Exception | None) -> None:
            """Report this to all requests. uvicorn reports it to the last one only."""
            for cycle in self._earlier:
                cycle.disconnected = True
                cycle.message_event.set()
            super().connection_lost(exc)

        def send_400_response(self, msg: str) -> None:
            """Send uvicorn's 400, unless the connection is closed."""
            if not self.transport.is_closing():
                super().send_400_response(msg)

        def on_message_begin(self) -> None:
            """Note that a head begins, and limit the requests that wait."""
            if self.cycle is not None and not self.cycle.response_complete:
                cycles = (*self._earlier, self.cycle)
                self._earlier = [cycle for cycle in cycles if not cycle.response_complete]
                if len(self._earlier) > PIPELINED_MAX:
                    self.transport.abort()
                    raise ConnectionAbortedError  # the only way to stop the parser
            self._in_head = True
            super().on_message_begin()

        def on_header(self, name: bytes, value: bytes) -> None:
            """Take a header field; ignore trailer fields, which follow a body.

            RFC 9110 §6.5.1: a trailer field is not a header field. uvicorn would add it to
            `scope["headers"]`, which the application reads.
            """
            if self._in_head:
                super().on_header(name, value)

        def on_headers_complete(self) -> None:
            """Note the end of a head."""
            self._in_head = False
            self._held_size = 0
            if self.parser.should_upgrade() and self._announces_body():
                # httptools would take the body for the next request, which no proxy has seen.
                self.send_400_response("A request with a body must not have an Upgrade header.")
                raise ConnectionAbortedError
            super().on_headers_complete()

        def on_body(self, body: bytes) -> None:
            """Note that the parser has released a piece of a body."""
            self._held_size = 0
            super().on_body(body)

        def on_message_complete(self) -> None:
            """Note the end of a request, trailer fields included."""
            self._held_size = 0
            super().on_message_complete()

        def _is_too_much(self, size: int) -> bool:
            self._held_size += size
            # Whether the parser keeps the bytes of a body is only known afterwards.
            in_body = self.cycle is not None and self.cycle.more_body
            return self._held_size > HEAD_SIZE_BYTES_MAX and not (in_body and size)

        def _head_is_incomplete(self) -> bool:
            return self._in_head
