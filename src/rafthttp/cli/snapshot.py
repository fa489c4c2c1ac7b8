"""`rafthttp snapshot`: make a member take a snapshot now."""

from __future__ import annotations

from argparse import Namespace

from rafthttp.cli.administrator import SNAPSHOT_SECONDS, administer, administrator_parser
from rafthttp.cli.output import out, size_text
from rafthttp.cli.plain import Parser


def parser() -> Parser:
    """Return the options."""
    return administrator_parser(
        "snapshot", "Make a member take a snapshot now, and shorten its log.", SNAPSHOT_SECONDS
    )


def run(options: Namespace) -> None:
    """Ask the member itself."""
    name, index, size = administer(
        options, lambda admin, member: admin.snapshot(member, options.timeout)
    )
    out(f"{name} has a snapshot at entry {index} ({size_text(size)})")
