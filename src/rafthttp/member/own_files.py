"""The files that raft-http itself keeps in a data directory, beside snapshots and backups."""

from __future__ import annotations

from typing import Final

from rafthttp.raft.storage.reserve import PROBE_FILE
from rafthttp.raft.storage.sqlite import STORE_FILES

HOLD_FILE: Final = "release.hold"
SOCKET_FILE: Final = "member.sock"
STARTING_FILE: Final = "starting"
RESERVATION_FILE: Final = "member-command"

OWN_FILES: Final = frozenset(
    {*STORE_FILES, PROBE_FILE, HOLD_FILE, SOCKET_FILE, STARTING_FILE, RESERVATION_FILE}
)
"""Only the log store among these has the application's data, so an erasure names none of them."""
