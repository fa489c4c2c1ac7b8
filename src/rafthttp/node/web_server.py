"""What a worker can find out about its web server: whether there is one, and when it stops."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable
from contextlib import suppress
from types import FrameType
from typing import Final

from rafthttp.http.servers.descriptors.listening_socket import Listening, served_addresses
from rafthttp.raft.support.backoff import backoff

_CHECK_SECONDS: Final = 0.1
_SEARCH_SECONDS: Final = (0.01, 5.0)
"""The first and the longest pause between two searches. Each looks at all open files."""


def has_web_server() -> bool:
    """Return whether a web server runs the caller, and not a test client or a script.

    A worker has the server's socket before its application starts. A single uvicorn has not, but
    it is among the callers.
    """
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        module = str(frame.f_globals.get("__name__"))
        if module == "starlette.testclient" or module.startswith("uvicorn."):
            return module != "starlette.testclient"
        frame = frame.f_back
    try:
        return bool(served_addresses())
    except OSError:
        return True


async def call_while_port_is_closed(port: int | None, end_streams: Callable[[], None]) -> None:
    """Call `end_streams` again and again once the web server has closed its listening socket.

    Args:
        port: of the member's address. Behind a proxy no socket has it, and any other one counts.
        end_streams: ends the responses that the web server would wait for.
    """
    advertised, other = Listening(), Listening()
    now = asyncio.get_running_loop().time
    searches, search_at, was_open = 0, 0.0, False
    while True:
        with suppress(OSError):  # there is no free file descriptor to look with
            if advertised.descriptor < 0 and now() >= search_at:
                search_at = now() + backoff(*_SEARCH_SECONDS, searches)
                searches += 1
                if not advertised.find(port) and not was_open:
                    other.find(None)
            if advertised.descriptor >= 0:
                other.descriptor, is_open = -1, advertised.find(port)
            else:
                is_open = other.descriptor >= 0 and other.find(None)
            if was_open and not is_open:
                end_streams()
            was_open = was_open or is_open
        await asyncio.sleep(_CHECK_SECONDS if was_open else min(_CHECK_SECONDS, search_at - now()))
