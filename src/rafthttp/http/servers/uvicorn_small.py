"""Answer small requests that arrive in one piece without uvicorn's parser and ASGI (ADR 25).

This module accepts only a narrow part of HTTP/1.1, and refuses nothing. Bytes that it does not
recognize go to uvicorn unchanged, and so do requests that the application does not take.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable
from http import HTTPStatus
from typing import Any, Final, TypeAlias

from rafthttp.http.servers.uvicorn import HandOver

Headers: TypeAlias = list[tuple[bytes, bytes]]
Response: TypeAlias = tuple[int, Headers, bytes]
"""Status, headers and body. The headers are sent unchecked, and include the length of a body."""
AnswerSmall: TypeAlias = Callable[[dict[str, Any], bytes], Awaitable[Response] | None]
"""Takes the body and part of an ASGI scope, whose path is not decoded. Returns None to decline."""

SIZE_BYTES_MAX: Final = 4096
"""Of head and body together. A larger request rarely arrives in one piece."""

_REQUEST_LINE: Final = re.compile(
    rb"(GET|PUT|DELETE) (/[\w/.~%!$&'()*+,;=:@-]*)(?:\?([\w=&-]*))? HTTP/1\.1\r\n"
)
_FIELD: Final = re.compile(rb"([A-Za-z0-9-]+): ([!-~](?:[ -~]*[!-~])?)")
_LENGTH: Final = re.compile(rb"[0-9]{1,4}")
_FOR_UVICORN: Final = frozenset({b"transfer-encoding", b"expect", b"upgrade", b"proxy-connection"})
_STATUS_LINES: Final = {
    status.value: f"HTTP/1.1 {status.value} {status.phrase}\r\n".encode() for status in HTTPStatus
}
_FAILED: Final[Response] = (500, [(b"content-length", b"21")], b"Internal Server Error")


def parse_fields(lines: bytes) -> tuple[Headers, int] | None:
    """Return the header fields and the size of the body, or None if anything is unusual."""
    fields: dict[bytes, bytes] = {}
    for line in lines.split(b"\r\n"):
        field = _FIELD.fullmatch(line)
        if field is None or (name := field[1].lower()) in fields or name in _FOR_UVICORN:
            return None
        fields[name] = field[2]
    length = fields.get(b"content-length", b"0")
    stays_open = fields.get(b"connection", b"keep-alive").lower() == b"keep-alive"
    if not (stays_open and b"host" in fields and _LENGTH.fullmatch(length)):
        return None
    return list(fields.items()), int(length)


class SmallRequests(HandOver):
    """A base class before one of `raft_protocol`, whose subclass sets `answer_small`.

    Only one of this class and uvicorn has a request of the connection at a time. Bytes that arrive
    while this class answers are held back, as those behind an upgrade request are.
    """

    answer_small: AnswerSmall
    _answering: asyncio.Task[None] | None = None
    _answered_at = 0.0
    # The header fields of the last request, and what they mean. Clients mostly repeat them.
    _lines = b""
    _fields: tuple[Headers, int] | None = None

    def data_received(self, data: bytes) -> None:
        """Answer `data` if it is exactly one small request, and otherwise pass it on."""
        cycle: Any = self.cycle
        if (
            len(data) <= SIZE_BYTES_MAX
            and self._held is None
            and self._paced.postponed is None
            and (cycle is None or (cycle.response_complete and not cycle.more_body))
            and not self._head_is_incomplete()
            and not self.flow.write_paused
            and (response := self._offer(data)) is not None
        ):
            self._held = bytearray()
            self._answering = task = self.loop.create_task(self._respond(response))
            self.tasks.add(task)
            self._note_progress()
        else:
            super().data_received(data)

    def _offer(self, data: bytes) -> Awaitable[Response] | None:
        """Offer a request to the application, if `data` is a whole one."""
        start = _REQUEST_LINE.match(data)
        if start is None:
            return None
        lines, end_of_head, body = data[start.end() :].partition(b"\r\n\r\n")
        if lines != self._lines:
            self._lines, self._fields = lines, parse_fields(lines)
        if not end_of_head or self._fields is None or self._fields[1] != len(body):
            return None
        method, path, query = start.groups(b"")
        scope = {
            "method": method.decode(),
            "path": path.decode(),
            "raw_path": path,
            "query_string": query,
            "headers": self._fields[0],
            "client": self.client,
        }
        return self.answer_small(scope, body)

    async def _respond(self, response: Awaitable[Response]) -> None:
        try:
            self._send(await response, is_last=self._shutting_down)
        except (Exception, asyncio.CancelledError):  # as uvicorn does for an ASGI application
            self.logger.exception("Answering a request with 500 after an internal error.")
            self._send(_FAILED, is_last=True)
        self.tasks.discard(self._answering)
        self._answering = None
        if self.transport.is_closing():
            return
        self._answered_at = self.loop.time()
        if self.timeout_keep_alive_task is None:
            self.timeout_keep_alive_handler()
        self._note_progress()
        self._release_held()

    def _send(self, response: Response, *, is_last: bool) -> None:
        if self.transport.is_closing():
            return
        status, headers, body = response
        parts = [_STATUS_LINES[status]]
        for name, value in self.server_state.default_headers + headers:
            parts += (name, b": ", value, b"\r\n")
        parts += (b"connection: close\r\n\r\n" if is_last else b"\r\n", body)
        self.transport.write(b"".join(parts))
        if is_last:
            self.transport.close()

    def timeout_keep_alive_handler(self) -> None:
        """Close an idle connection, or set the timer again. Small requests leave it running."""
        self.timeout_keep_alive_task = None
        if self._answering is not None:
            return
        left = self._answered_at + self.timeout_keep_alive - self.loop.time()
        if left > 0:
            self.timeout_keep_alive_task = self.loop.call_later(
                left, self.timeout_keep_alive_handler
            )
        else:
            super().timeout_keep_alive_handler()

    def shutdown(self) -> None:
        """Close the connection once its request is answered: the server stops."""
        self._shutting_down = True
        if self._answering is None:
            super().shutdown()

    def _release_held(self) -> None:
        if self._answering is None:  # a call that uvicorn's last response scheduled may be late
            super()._release_held()

    def _note_progress(self) -> None:
        if self._answering is None:
            super()._note_progress()
        elif self._client is not None:
            self._client.answer()
