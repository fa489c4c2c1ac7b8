"""Serve one ASGI application, for `TestCluster` and `rafthttp dev`, until stdin closes.

    python -m rafthttp.testing.application MODULE:ATTRIBUTE PORT

The process that started this one holds the other end of stdin. So no member outlives it, however it
ends. Requests that members send to each other are left out of the access log. Each node has an
`Inspector`, whose findings are printed.
"""

from __future__ import annotations

import inspect
import logging
import os
import sys
import threading
from typing import Final

import uvicorn
from uvicorn.importer import import_from_string

from rafthttp.http import raft_protocol
from rafthttp.http.probes import probe_paths
from rafthttp.state.replica import inspection
from rafthttp.testing.processes import FINDING

_STOP_SECONDS: Final = 5
"""Open responses, such as an event stream, have this long to end."""


class _WithoutMembers(logging.Filter):
    """Drops the lines of requests to the endpoint of members from uvicorn's access log."""

    _paths = ("/raft", *probe_paths("/raft"))

    def filter(self, record: logging.LogRecord) -> bool:
        """Return whether to log this request."""
        if not isinstance(record.args, tuple) or len(record.args) < 3:
            return True
        path, _, _ = str(record.args[2]).partition("?")
        return path not in self._paths


def _print_finding(text: str) -> None:
    """Write one line in one piece, whatever the application has done to logging and `sys`."""
    os.write(2, f"{FINDING}{text}\n".encode(errors="replace"))


def main(target: str, port: int) -> None:
    """Run the application named `MODULE:ATTRIBUTE`, or made by the function of that name."""
    sys.path.insert(0, os.getcwd())  # as uvicorn does
    inspection.reporter = _print_finding
    app = import_from_string(target)
    config = uvicorn.Config(
        app() if inspect.isfunction(app) and not inspect.signature(app).parameters else app,
        host="127.0.0.1",
        port=port,
        http=raft_protocol(),
        timeout_graceful_shutdown=_STOP_SECONDS,
        use_colors=False,
    )
    logging.getLogger("uvicorn.access").addFilter(_WithoutMembers())
    logging.getLogger("rafthttp").setLevel(logging.INFO)
    logging.getLogger("rafthttp").addHandler(logging.StreamHandler())
    server = uvicorn.Server(config)

    def stop_with_stdin() -> None:
        while os.read(0, 4096):
            pass
        server.should_exit = True

    threading.Thread(target=stop_with_stdin, daemon=True).start()
    server.run()
    if not server.started:
        sys.exit(3)  # uvicorn has logged why


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
