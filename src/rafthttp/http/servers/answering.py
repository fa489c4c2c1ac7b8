"""Answer a request, unless the web server stops.

A web server that stops waits for open requests. An upgrade or a membership change may take seconds.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, TypeAlias

from rafthttp.http.messages import Request, Response, text_response

Handle: TypeAlias = Callable[[Request], Awaitable[Response | None]]
"""`Handler.handle`."""

STOP_SECONDS: Final = 1.0
"""How long a stop waits for forwarded calls: the outcome of a cancelled call is unknown."""


class PendingResponse:
    """The response to one request, while `handle` works on it. Needs a running event loop."""

    def __init__(self, request: Request) -> None:
        self._stop_seconds = STOP_SECONDS if request.method == "PUT" else 0.0
        self._deadline: float | None = None
        self._timeout: asyncio.Timeout | None = None

    async def wait(self, handling: Awaitable[Response | None]) -> Response | None:
        """Return the response: None if the request became a stream, a 503 after `stop`."""
        # A task of its own would cost each forwarded call three event-loop iterations.
        self._timeout = timeout = asyncio.timeout_at(self._deadline)
        try:
            async with timeout:
                return await handling
        except TimeoutError:
            if not timeout.expired():
                raise
            return text_response(503, "the server is shutting down", close=True)
        finally:
            self._timeout = None

    def stop(self) -> None:
        """End the request: a forwarded call in `STOP_SECONDS`, any other one now."""
        if self._deadline is None:
            self._deadline = asyncio.get_running_loop().time() + self._stop_seconds
            if self._timeout is not None:
                self._timeout.reschedule(self._deadline)
