"""What a process can find out about its web server: where it listens, and when it stops."""

from __future__ import annotations

import asyncio
import socket
import sys
from collections.abc import Callable
from contextlib import closing, nullcontext, suppress
from typing import Final

from rafthttp.http.descriptors.guard import DescriptorGuard
from rafthttp.http.descriptors.listening_socket import Listening, served_addresses
from rafthttp.http.validation import split_address
from rafthttp.raft.support.backoff import backoff

_CHECK_SECONDS: Final = 0.1
"""Between two checks of a listening socket that was found. One check takes 30 µs."""

STOPPED_CHECK_SECONDS: Final = 0.5
"""Between two checks once the socket is gone. Each check then searches for it, as the server may
have been replaced."""

_SEARCH_SECONDS: Final = (0.01, 5.0)
"""The first and the longest pause between two searches. The first ones are short, because a stop
goes unnoticed if the socket was never found. Each search looks at all open files, and may never
find a socket: behind a Unix socket, or if another process serves the endpoint."""


def has_forking_server() -> bool:
    """Return whether this is gunicorn or uWSGI, whose port is open while a worker imports."""
    return "gunicorn.arbiter" in sys.modules or "uwsgi" in sys.modules


def is_served_here(address: str) -> bool:
    """Return whether this process listens at an address, however that is spelled."""
    host, port = split_address(address)
    with suppress(OSError, UnicodeError):
        served = (one.rpartition(":") for one in served_addresses())
        bound = {ip for ip, _, number in served if number == str(port)}
        for family, *_, (ip, *_) in socket.getaddrinfo(host, port) if bound else ():
            if ip in bound:
                return True
            if not bound.isdisjoint(("0.0.0.0", "::")):  # noqa: S104 - only compared
                with suppress(OSError), socket.socket(family) as probe:
                    probe.bind((ip, 0))  # fails for the address of another machine
                    return True
    return False


class PortWatcher:
    """Notices that the web server has closed its listening socket, as it does first when it stops.

    Args:
        port: returns the server's port, as far as is known now. Without one, any socket counts.
        or_any: whether another listening socket counts until one with this port is found.
        guard: creates the guard of a socket with this port, given its descriptor.
    """

    def __init__(
        self,
        port: Callable[[], int | None],
        *,
        or_any: bool = False,
        guard: Callable[[int], DescriptorGuard] | None = None,
    ) -> None:
        self._port, self._or_any, self._guard = port, or_any, guard
        self._own, self._other = Listening(), Listening()
        self._was_open = False

    async def until_closed(self) -> None:
        """Return when a socket has been open, and none is now."""
        now, other = asyncio.get_running_loop().time, self._other
        searches, search_at = 0, 0.0
        while True:
            # An OSError means that no descriptor is free, or that the socket has just been closed.
            with suppress(OSError):
                if other.descriptor < 0 or now() >= search_at:
                    search_at = now() + backoff(*_SEARCH_SECONDS, searches)
                    searches += 1
                    while self._own.find(self._port()):
                        self._was_open, other.descriptor = True, -1
                        await self._watch(self._own.descriptor)
                may_be_other = other.descriptor >= 0 or (self._or_any and not self._was_open)
                if may_be_other and other.find(None):
                    self._was_open = True
                elif self._was_open:
                    return
            await asyncio.sleep(_CHECK_SECONDS if self._was_open else search_at - now())

    async def _watch(self, descriptor: int) -> None:
        """Keep descriptors free until this socket is closed."""
        with closing(self._guard(descriptor)) if self._guard else nullcontext() as guard:
            while self._own.find(self._port()) and self._own.descriptor == descriptor:
                if guard is not None:
                    guard.check()
                await asyncio.sleep(_CHECK_SECONDS)


async def call_while_port_is_closed(port: int | None, end_streams: Callable[[], None]) -> None:
    """Call `end_streams` again and again once the web server has closed its listening socket.

    Args:
        port: of the member's address. Behind a proxy no socket has it, and any other one counts.
        end_streams: ends the responses that the web server would wait for.
    """
    watcher = PortWatcher(lambda: port, or_any=True)
    while True:
        await watcher.until_closed()
        end_streams()
        await asyncio.sleep(STOPPED_CHECK_SECONDS)
