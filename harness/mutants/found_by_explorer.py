"""Bugs that show only in an exact order of events, which random histories hardly ever have."""

from __future__ import annotations

from typing import Any, Final

from harness.mutants.mutant import Patch
from rafthttp.raft.core.requests import RequestHandlers
from rafthttp.raft.core.server import ServerState
from rafthttp.raft.types import Index


def entries_are_taken_during_an_install(patch: Patch) -> None:
    """A server acknowledges entries between the arrival of a snapshot and its installation.

    If the snapshot is a backup that a deposed leader was about to restore, they are lost.
    """
    original = RequestHandlers.on_append_entries

    def on_append_entries(self: RequestHandlers, *args: Any) -> Index | None:
        server = self._server
        installing, server.installing = server.installing, None
        try:
            return original(self, *args)
        finally:
            server.installing = installing

    patch.set(RequestHandlers, "on_append_entries", on_append_entries)


def promises_end_with_the_process(patch: Patch) -> None:
    """Thesis §6.4.1: a restarted voter forgets that a leader's lease may depend on it."""
    original = ServerState.__init__

    def init(self: ServerState, *args: Any) -> None:
        original(self, *args)
        self.promised_until_ns = self.now_ns

    patch.set(ServerState, "__init__", init)


BUGS: Final = (
    (entries_are_taken_during_an_install, "backups"),
    (promises_end_with_the_process, "leases"),
)
"""Each with the explorer scenario that must find it."""
