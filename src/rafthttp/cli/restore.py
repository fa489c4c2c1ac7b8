"""`rafthttp restore`: begin a new cluster from a backup, in the data directory of one server.

Two restored servers would be two clusters, and so would a restored server beside running members.
This module refuses both early, if it gets the list of members. The server checks again when it
starts (`node/only_voter.py`).
"""

from __future__ import annotations

import os
import socket
from argparse import Namespace
from contextlib import closing
from pathlib import Path
from typing import Final

from rafthttp import Server, ServerAddress, ServerID
from rafthttp.cli.inspect import SNAPSHOTS, open_backup
from rafthttp.cli.output import CommandFailedError, ExitCode, out, size_text
from rafthttp.cli.plain import Parser, parse_address
from rafthttp.cli.progress import progress_bar
from rafthttp.raft import FileSnapshotStore, SqliteStore, has_existing_state, restore_backup

_CONNECT_SECONDS: Final = 2.0


def parser() -> Parser:
    """Return the options."""
    parser = Parser("restore", "Begin a new cluster from a backup, on its first server.")
    parser.add_argument("file", metavar="FILE", type=Path, help="the backup; - reads stdin")
    for option, metavar, text in (
        ("data-dir", "DIR", "the server's data directory, new or empty"),
        ("id", "ID", "the server's id; by default its address"),
        ("address", "HOST:PORT", "the server's address"),
        ("members", "HOST:PORT,...", "the addresses of all members; none for a server alone"),
    ):
        variable = f"RAFTHTTP_{option.upper().replace('-', '_')}"
        default = os.environ.get(variable) or None
        parser.add_argument(
            f"--{option}",
            metavar=metavar,
            default=default,
            required=option == "data-dir" and default is None,
            help=f"{text}. Also from {variable}",
        )
    parser.add_argument(
        "--members-are-stopped",
        action="store_true",
        help="do not check that; for addresses at which a proxy accepts connections",
    )
    return parser


def run(options: Namespace) -> None:
    """Check the backup while it is written to the data directory."""
    others = _other_members(options)
    directory = Path(options.data_dir)
    # The defaults are those of a `Node` that runs alone.
    server = Server(
        ServerID(options.id or options.address or "n1"),
        ServerAddress(options.address or "localhost:1"),
    )
    with (
        open_backup(options.file) as file,
        closing(SqliteStore.open(directory, server.id)) as store,
        progress_bar("Restoring") as advance,
    ):
        snapshots = FileSnapshotStore(directory / SNAPSHOTS)
        if has_existing_state(store, snapshots):
            raise CommandFailedError(
                f"{directory} has data, and was not changed. Move it away, or name another one"
            )
        done = restore_backup(file, store, snapshots, server, advance)
    size = size_text(done.backup.size)
    out(f"Restored the state at entry {done.backup.index} ({size}) into {directory}")
    out(f"The new cluster has the id {done.cluster_id}, and its log begins at {done.index}")
    joining = f", and {', '.join(others)} with empty data directories: they join it"
    out(f"Start {server.id}{joining if others else ''}")


def _other_members(options: Namespace) -> list[str]:
    """Return the other members, after checking that no second cluster can come of this."""
    listed: str = options.members or options.address or ""
    members = sorted(member.strip() for member in listed.split(",") if listed)
    addresses = {member: parse_address(member, "the address of a member") for member in members}
    if members and options.address not in members:
        raise CommandFailedError("--address must be one of --members", ExitCode.USAGE)
    if members and options.address != members[0]:
        raise CommandFailedError(
            f"restore on {members[0]} only: two restored servers would be two clusters. Start"
            f" {options.address} with an empty data directory, and it gets the state from there"
        )
    for member in () if options.members_are_stopped else members[1:]:
        try:
            socket.create_connection(addresses[member], _CONNECT_SECONDS).close()
        except OSError:
            continue
        raise CommandFailedError(
            f"{member} is running, so nothing was restored. To go back to the backup, stop all"
            " members first. To replace one server, start it with an empty data directory"
        )
    return members[1:]
