"""`rafthttp leave`: make a member leave its cluster."""

from __future__ import annotations

from argparse import Namespace

from rafthttp.cli.administrator import administer, administrator_parser
from rafthttp.cli.output import out
from rafthttp.cli.plain import Parser
from rafthttp.cli.remove import check_removal
from rafthttp.http import Administrator


def parser() -> Parser:
    """Return the options."""
    return administrator_parser(
        "leave", "Make a member leave its cluster. `rafthttp serve` then ends its process."
    )


def run(options: Namespace) -> None:
    """Ask the member itself."""

    async def leave(admin: Administrator, member: str) -> str:
        overview = await admin.overview(member, options.timeout)
        check_removal(overview, overview["asked"])
        return await admin.leave(member, options.timeout)

    left = administer(options, leave)
    out(f"{left} has left its cluster")
