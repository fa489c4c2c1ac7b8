"""`guess`: who has caused an occasion."""

from __future__ import annotations

import sys
from contextlib import suppress
from types import FrameType
from typing import Final

from rafthttp.host.guesses.runners import has_test_runner, is_in_django_test
from rafthttp.host.role import Caller, Guesses, Occasion, given_role
from rafthttp.http.descriptors.listening_socket import served_addresses
from rafthttp.http.uvicorn_support.server import is_run_without_tls
from rafthttp.raft.errors import ConfigError

_SERVERS: Final = ("uvicorn.", "hypercorn.", "granian.", "daphne.", "gunicorn.asgi.")
_TESTS: Final = ("starlette.testclient.", "httpx.", "asgi_lifespan.", "_pytest.", "unittest.")

blocks_loop = False
"""Whether a library may wait for the cache on the server's event loop, as slowapi does."""


def guess(occasion: Occasion, caller: Caller | None = None) -> Guesses:
    """Return the guesses for an occasion in the current task. A WSGI request shows its `caller`."""
    if occasion is Occasion.CALL:
        caller = Caller.TEST if is_in_django_test() else Caller.SCRIPT
    caller = caller or _find_caller()
    if caller is Caller.SCRIPT:
        return Guesses(caller)
    if caller is Caller.WEB_SERVER:
        return Guesses(caller, blocks_loop=_may_block_uvicorn())
    return Guesses(caller, is_test=has_test_runner())


def find_caller() -> Caller | None:
    """Return who runs the current task, for a later `guess`; None if a role was given."""
    with suppress(ConfigError):  # the start reports it
        return None if given_role() else _find_caller()
    return None


def _may_block_uvicorn() -> bool:
    """Return whether an adapter's calls may block a uvicorn that could pass connections on."""
    return (blocks_loop or _has_django_cache() or _has_celery_broker()) and is_run_without_tls()


def _find_caller() -> Caller:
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


def _has_celery_broker() -> bool:
    """Return whether Celery's settings name the transport, which an async view calls blocking.

    Celery imports a transport only at its first use, after the node's start.
    """
    if "celery.app.base" not in sys.modules:
        return False
    try:
        transport = sys.modules["celery"].current_app.conf.broker_transport
    except Exception:  # noqa: BLE001 - Celery reports broken settings when it is used
        return False
    return str(transport).startswith("rafthttp.")


def _has_django_cache() -> bool:
    """Return whether Django's settings name the cache, which an async view may call blocking.

    `cache_page` does so. Django imports a back end only at its first use, after the node's start.
    """
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    caches = settings.CACHES.values() if settings is not None and settings.configured else ()
    return any(str(one.get("BACKEND")).startswith("rafthttp.contrib.django.") for one in caches)
