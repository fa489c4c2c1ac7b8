"""`rafthttp transfer`, `leave`, `remove`, `snapshot` and `repair`, and how they ask a member.

They sign with the members' secret, or with the key of administrators that is derived from it.
"""

from __future__ import annotations

import asyncio
import re
from argparse import Namespace
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeVar
from urllib.parse import SplitResult, urlsplit

from rafthttp import MembershipError, Outcome, RaftError, RaftHttpError
from rafthttp.cli.options import (
    DEFAULT_URL,
    add_path,
    add_secret_file,
    add_timeout,
    add_tls,
    read_tls,
)
from rafthttp.cli.output import CommandFailedError, ExitCode, out
from rafthttp.cli.parser import Parser
from rafthttp.features.text import size_text
from rafthttp.http import Administrator, TLSFiles, dial_tcp, dial_tls, read_secrets
from rafthttp.http.address_lists import parse_urls
from rafthttp.raft.errors import ANOTHER_SECRET, ConfigError
from rafthttp.raft.support.inputs import unquoted

_T = TypeVar("_T")

_CHANGE_SECONDS: Final = 15.0

_FORCE_HELP: Final = "also while copies of the state differ; acknowledged writes may be lost"

SNAPSHOT_SECONDS: Final = 600.0
"""Enough for a member to write a state of 30 GB at 50 MB a second."""


def transfer_options(parser: Parser) -> None:
    """Add the options."""
    add_member_options(parser)
    parser.option("--to", "ID", "the voter that is to lead; by default the one with most entries")


def transfer(options: Namespace) -> None:
    """Ask a member, which knows the leader."""
    leader = administer(
        options, lambda admin, member: admin.transfer(member, options.to, options.timeout)
    )
    out(f"{leader} leads")


def leave_options(parser: Parser) -> None:
    """Add the options. A default URL would remove a member that the user has not named."""
    parser.option("--url", "URL", "the member, http[s]://HOST:PORT", required=True)
    parser.switch("--force", _FORCE_HELP)
    _add_request_options(parser, _CHANGE_SECONDS)


def leave(options: Namespace) -> None:
    """Ask the member itself."""

    async def request(admin: Administrator, member: str) -> str:
        overview = await admin.overview(member, options.timeout)
        _check_removal(overview, overview["asked"], force=options.force)
        return await admin.leave(member, options.timeout, force=options.force)

    left = administer(options, request)
    out(f"{left} has left its cluster")


def remove_options(parser: Parser) -> None:
    """Add the options."""
    parser.argument("id", "ID", "the server to remove. For one that runs, use `rafthttp leave`")
    parser.switch("--force", _FORCE_HELP)
    add_member_options(parser)


def remove(options: Namespace) -> None:
    """Ask a member, which knows the leader."""

    async def request(admin: Administrator, member: str) -> None:
        overview = await admin.overview(member, options.timeout)
        _check_removal(overview, options.id, force=options.force)
        await admin.remove(member, options.id, options.timeout, force=options.force)

    administer(options, request)
    out(f"{options.id} is not a member of the cluster any more")


def _check_removal(overview: dict[str, Any], server_id: str, *, force: bool = False) -> None:
    """Refuse a mistyped id, and a removal after which the healthy voters are no quorum."""
    servers = {server["id"]: server for server in overview["servers"]}
    if overview["leader"] is None:
        text = f"{server_id} was not removed. {overview['headline']}. {overview['detail']}"
        raise CommandFailedError(text, ExitCode.NOT_HEALTHY)
    if server_id not in servers:
        raise CommandFailedError(f"{server_id} is no member; the members are {', '.join(servers)}")
    if not force and _reported(servers.get(overview["leader"], {}), "version").startswith("0.6."):
        _check_copies(servers, server_id)
    removed = servers.pop(server_id)
    voters = [server for server in servers.values() if server["suffrage"] == "voter"]
    lost = [one["id"] for one in voters if one["healthy"] is False and not one["answers"]]
    if removed["healthy"] and lost and 2 * len(lost) >= len(voters):
        raise CommandFailedError(
            f"{server_id} was not removed: the cluster would lose its quorum. First start or remove"
            f" {', '.join(lost)}",
            ExitCode.NOT_HEALTHY,
        )


def _check_copies(servers: dict[str, dict[str, Any]], server_id: str) -> None:
    """Refuse to remove a usable copy while copies differ, which a leader of 0.6 would do."""
    if _reported(servers[server_id], "withheld"):
        return
    for name, server in servers.items():
        if _reported(server, "withheld") or "its state differs" in (server["reason"] or ""):
            raise CommandFailedError(
                f"{server_id} was not removed: the copy of {name} differs, and {server_id} may have"
                " the right one. First run `rafthttp repair`, or insist with --force",
                ExitCode.NOT_HEALTHY,
            )


def _reported(server: dict[str, Any], field: str) -> str:
    """Return a text from a server's own report, or an empty one."""
    return (server.get("report") or {}).get(field) or ""


def snapshot_options(parser: Parser) -> None:
    """Add the options."""
    add_member_options(parser, SNAPSHOT_SECONDS)


def snapshot(options: Namespace) -> None:
    """Ask the member itself."""
    name, index, size = administer(
        options, lambda admin, member: admin.snapshot(member, options.timeout)
    )
    out(f"{name} has a snapshot at entry {index} ({size_text(size)})")


def repair_options(parser: Parser) -> None:
    """Add the options. A default URL would replace a state that the user has not named."""
    text = "the member whose state is replaced, http[s]://HOST:PORT"
    parser.option("--url", "URL", text, required=True)
    parser.option("--from", "ID", "the member whose state is right", required=True)
    _add_request_options(parser, SNAPSHOT_SECONDS)


def repair(options: Namespace) -> None:
    """Ask the member itself."""
    source = unquoted(vars(options)["from"])
    name, backup = administer(
        options, lambda admin, member: admin.repair(member, source, options.timeout)
    )
    if name == source:
        out(f"{name} uses its own state again, which is also the backup {backup} on its host")
        return
    out(f"{name} has the state of {source}. Its earlier state is the backup {backup} on its host")


def add_member_options(parser: Parser, timeout: float = _CHANGE_SECONDS) -> None:
    """Add the options that `administer` needs."""
    text = "a member, http[s]://HOST:PORT"
    parser.option("--url", "URL", text, default=DEFAULT_URL, variable="RAFTHTTP_URL")
    _add_request_options(parser, timeout)


def _add_request_options(parser: Parser, timeout: float) -> None:
    add_secret_file(
        parser, "the members' secret, or the key of administrators (`rafthttp secret --admin`)"
    )
    add_path(parser)
    add_timeout(parser, timeout)
    add_tls(parser)


def administer(
    options: Namespace,
    request: Callable[[Administrator, str], Awaitable[_T]],
    connect: Callable[..., Administrator] | None = None,
) -> _T:
    """Send a request to the member at the URL.

    Args:
        options: From `add_member_options`.
        request: Sends it with an `Administrator`, to the member at an address.
        connect: Gets the arguments of `Administrator` but the secrets, and returns one.

    Raises:
        CommandFailedError: with the exit code for what went wrong.
    """
    url, tls = member_url(options)
    dial = dial_tcp() if tls is None else dial_tls(tls)
    path = url.path.rstrip("/") + options.path

    async def run() -> _T:
        make = connect or partial(Administrator, read_secrets(options.secret_file))
        async with make(dial, path=path, scheme=url.scheme) as administrator:
            return await request(administrator, url.netloc)

    try:
        return asyncio.run(run())
    except CommandFailedError:
        raise
    except RaftHttpError as error:
        if isinstance(error, RaftError) and error.outcome is Outcome.UNKNOWN:
            text = f"{error}. The change may still be made: see `rafthttp status`"
            raise CommandFailedError(text, ExitCode.OUTCOME_UNKNOWN) from None
        if isinstance(error, MembershipError) and error.status == 503:
            raise CommandFailedError(str(error), ExitCode.NOT_HEALTHY) from None
        advice = "give the members' secret with --secret-file FILE"
        raise CommandFailedError(str(error).replace(ANOTHER_SECRET, advice)) from None
    except ValueError as error:
        raise CommandFailedError(f"{options.url}: {error}") from None


def member_url(options: Namespace) -> tuple[SplitResult, TLSFiles | None]:
    """Check the options. Return the URL with a port, and the files for TLS if it uses TLS."""
    if not 0 < options.timeout < float("inf"):
        text = f"--timeout is {options.timeout:g}; it must be above 0"
        raise CommandFailedError(text, ExitCode.USAGE)
    tls = read_tls(options)
    given: str = options.url
    if match := re.match(r"(?i)rafthttp://([^/?]+)", unquoted(given)):  # as `member` prints it
        given = match[1].rpartition("@")[2]
        if "," in given:
            raise CommandFailedError(f"--url takes one member of {given}", ExitCode.USAGE)
    with suppress(ValueError, ConfigError):
        (url,) = parse_urls(given, "--url", "https" if tls else "http")
        return urlsplit(str(url)), None if url.scheme == "http" else tls or TLSFiles()
    text = f"{given!r} is not a URL of the form http[s]://HOST:PORT"
    raise CommandFailedError(text, ExitCode.USAGE)
