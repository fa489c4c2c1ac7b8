"""Serve an ASGI application with uvicorn, in this process or in several workers."""

from __future__ import annotations

import logging
import os
import sys
from typing import Any, Final

import uvicorn
from uvicorn.supervisors import multiprocess

from rafthttp.http import raft_protocol
from rafthttp.testing.hosts import copies, preparation, reporting, roles
from rafthttp.testing.hosts.loading import load

_TARGET: Final = "_RAFTHTTP_TEST_APPLICATION"


def serve_alone(app: Any, port: int) -> None:
    """Serve in this process until SIGTERM."""
    server = uvicorn.Server(uvicorn.Config(lambda: _served(app), factory=True, **_options(port)))
    server.run()
    if not server.started:
        sys.exit(3)  # uvicorn has logged why


def serve_in_workers(target: str, port: int, workers: int) -> None:
    """Be the master of several workers until SIGTERM."""
    os.environ[_TARGET] = target
    # uvicorn kills a worker that does not answer within 5 s, and a pause may be longer. It still
    # replaces a worker that has ended.
    vars(multiprocess)["Process"].ping = lambda *_, **__: True
    uvicorn.run(f"{__name__}:load_in_worker", factory=True, workers=workers, **_options(port))


def load_in_worker() -> Any:
    """Return the application, in a new worker."""
    preparation.prepare_server()
    app = _served(load(os.environ[_TARGET]))
    roles.register(roles.Role.WORKER)
    return app


def _options(port: int) -> dict[str, Any]:
    return {
        "host": "127.0.0.1",
        "port": port,
        "http": raft_protocol(),
        "timeout_graceful_shutdown": preparation.STOP_SECONDS,
        "use_colors": False,
    }


def _served(app: Any) -> Any:
    """Prepare this process. uvicorn calls its factory on the event loop."""
    logging.getLogger("uvicorn.access").addFilter(_is_logged)
    reporting.show_log()
    copies.offer_copy()
    return app


def _is_logged(record: logging.LogRecord) -> bool:
    if not isinstance(record.args, tuple) or len(record.args) < 3:
        return True
    return str(record.args[2]).partition("?")[0] not in reporting.PATHS_OF_MEMBERS
