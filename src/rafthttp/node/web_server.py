"""What a worker can find out about its web server: where it listens, and when it stops."""

from __future__ import annotations

import asyncio
import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from rafthttp.http.servers.descriptors.listening_socket import Listening, served_addresses
from rafthttp.http.validation import split_address
from rafthttp.raft.support.backoff import backoff

_CHECK_SECONDS: Final = 0.1
_SEARCH_SECONDS: Final = (0.01, 5.0)
"""The first and the longest pause between two searches. Each looks at all open files."""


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
