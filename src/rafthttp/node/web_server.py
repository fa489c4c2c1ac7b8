"""What a worker can find out about its web server: which one it is, and when it stops."""

from __future__ import annotations

import asyncio
import socket
import sys
import traceback
from collections.abc import Callable
from contextlib import suppress
from enum import Enum, auto
from types import FrameType
from typing import Final

from rafthttp.http.servers.descriptors.listening_socket import Listening, served_addresses
from rafthttp.http.validation import split_address
from rafthttp.raft.support.backoff import backoff

_CHECK_SECONDS: Final = 0.1
_SEARCH_SECONDS: Final = (0.01, 5.0)
"""The first and the longest pause between two searches. Each looks at all open files."""

_SERVERS: Final = ("uvicorn.", "hypercorn.", "granian.", "daphne.", "gunicorn.asgi.")
_TESTS: Final = ("starlette.testclient.", "httpx.", "asgi_lifespan.", "_pytest.", "unittest.")
_DJANGO_START_UP: Final = (
    ("django.apps.registry", "populate"),
    ("django.core.handlers.base", "load_middleware"),
    ("django.urls.resolvers", "urlconf_module"),
)

DURING_START_UP: Final = (
    "Django is still starting, and the cache and the shared state cannot be used during start-up."
    " Move the call out of AppConfig.ready(), a middleware's __init__ or the top of a module, into"
    " a view, a job or a command"
)

blocks_loop = False
"""Whether a library may wait for the cache on the server's event loop, as slowapi does."""


class Caller(Enum):
    """Who starts a node. Only a web server may start or replace a member process."""

    WEB_SERVER = auto()
    SCRIPT = auto()
    TEST = auto()
    UNKNOWN = auto()
    """It sends ASGI events, and has no socket: a test, or a server such as nginx Unit."""


def find_caller() -> Caller:
    """Return who runs the current task, by the modules of its callers.

    An unknown program is a web server if it has sent an ASGI event, and has a socket to serve.
    """
    has_event = is_test = False
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        module = f"{frame.f_globals.get('__name__')}."
        if module.startswith(_SERVERS):
            return Caller.WEB_SERVER
        is_test |= module.startswith(_TESTS)
        scope = frame.f_locals.get("scope") if "scope" in frame.f_code.co_varnames else None
        if isinstance(scope, dict) and scope.get("type") in ("lifespan", "http", "websocket"):
            has_event = True
            is_test |= "testclient" in (scope.get("client") or ())  # it has a thread of its own
        frame = frame.f_back
    if is_test or not has_event:
        return Caller.TEST if is_test else Caller.SCRIPT
    try:
        return Caller.WEB_SERVER if served_addresses() else Caller.UNKNOWN
    except OSError:
        return Caller.WEB_SERVER


def is_plain_uvicorn() -> bool:
    """Return whether uvicorn runs the current task without TLS, and so can pass connections on."""
    for frame, _ in traceback.walk_stack(sys._getframe()):
        if str(frame.f_globals.get("__name__")).startswith(("uvicorn.", "uvicorn_worker.")):
            config = getattr(frame.f_locals.get("self"), "config", None)
            if hasattr(config, "is_ssl"):
                return config is not None and not config.is_ssl
    return False


def has_django_cache() -> bool:
    """Return whether Django's settings name the cache, which an async view may call blocking.

    `cache_page` does so. Django imports a back end only at its first use, after the node's start.
    """
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    caches = settings.CACHES.values() if settings is not None and settings.configured else ()
    return any(str(one.get("BACKEND")).startswith("rafthttp.contrib.django.") for one in caches)


def is_django_starting() -> bool:
    """Return whether some thread loads Django's applications, middleware or URLs."""
    return any(
        (frame.f_globals.get("__name__"), frame.f_code.co_name) in _DJANGO_START_UP
        for top in sys._current_frames().values()
        for frame, _ in traceback.walk_stack(top)
    )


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
