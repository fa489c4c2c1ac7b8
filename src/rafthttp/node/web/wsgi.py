"""Add a node to a WSGI application."""

from __future__ import annotations

from collections.abc import Iterable
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

from rafthttp.node.workers.host import Host


class WsgiFront:
    """Passes requests to the node's paths to the member process, and all others to `app`."""

    def __init__(self, app: WSGIApplication, host: Host, path: str) -> None:
        self.app = app
        self._host = host
        self._path = path

    def __call__(self, environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        """Serve one request."""
        self._host.keep_attached()
        return self.app(environ, start_response)
