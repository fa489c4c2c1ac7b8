"""`rafthttp remove`: remove a member that is lost for good."""

from __future__ import annotations

from argparse import Namespace
from typing import Any

from rafthttp.cli.administrator import administer, administrator_parser
from rafthttp.cli.output import CommandFailedError, ExitCode, out
from rafthttp.cli.plain import Parser
from rafthttp.http import Administrator


def parser() -> Parser:
    """Return the options."""
    parser = administrator_parser(
        "remove", "Remove a server that is lost for good. For one that runs, use `rafthttp leave`."
    )
    parser.add_argument("id", metavar="ID", help="the server to remove")
    return parser


def run(options: Namespace) -> None:
    """Ask a member, which knows the leader."""

    async def remove(admin: Administrator, member: str) -> None:
        check_removal(await admin.overview(member, options.timeout), options.id)
        await admin.remove(member, options.id, options.timeout)

    administer(options, remove)
    out(f"{options.id} is not a member of the cluster any more")


def check_removal(overview: dict[str, Any], server_id: str) -> None:
    """Refuse a mistyped id, and a removal after which the healthy voters are no quorum."""
    servers = {server["id"]: server for server in overview["servers"]}
    if overview["leader"] is None:
        text = f"{server_id} was not removed. {overview['headline']}. {overview['detail']}"
        raise CommandFailedError(text, ExitCode.NOT_HEALTHY)
    if server_id not in servers:
        raise CommandFailedError(f"{server_id} is no member; the members are {', '.join(servers)}")
    removed = servers.pop(server_id)
    voters = [server for server in servers.values() if server["suffrage"] == "voter"]
    lost = [one["id"] for one in voters if one["healthy"] is False and not one["answers"]]
    if removed["healthy"] and lost and 2 * len(lost) >= len(voters):
        raise CommandFailedError(
            f"{server_id} was not removed: the cluster would lose its quorum. First start or remove"
            f" {', '.join(lost)}",
            ExitCode.NOT_HEALTHY,
        )
