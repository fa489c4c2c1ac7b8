"""What a process of the web server does before it imports the application."""

from __future__ import annotations

from typing import Final

from rafthttp.testing.hosts import reporting

STOP_SECONDS: Final = 5
"""Open responses, such as an event stream, have this long to end."""


def prepare_server() -> None:
    """Let the nodes of this process, and of a member process that it starts, report mistakes."""
    reporting.inspect_in_server()
