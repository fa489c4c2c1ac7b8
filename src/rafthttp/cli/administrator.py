"""What the commands of administrators have in common.

They sign with the members' secret, or with the key of administrators that is derived from it.
"""

from __future__ import annotations

import asyncio
import os
from argparse import Namespace
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, TypeVar
from urllib.parse import SplitResult, urlsplit

from rafthttp import MembershipError, Outcome, RaftError, RaftHttpError
from rafthttp.cli.output import CommandFailedError, ExitCode
from rafthttp.cli.plain import DEFAULT_URL, Parser
from rafthttp.cli.tls import CA_HELP, CERT_HELP, KEY_HELP, read_tls
from rafthttp.http import Administrator, TLSFiles, dial_tcp, dial_tls, read_secrets

_T = TypeVar("_T")

SNAPSHOT_SECONDS: Final = 600.0
"""Enough for a member to write a state of 30 GB at 50 MB a second."""


def administrator_parser(command: str, description: str, timeout: float = 15.0) -> Parser:
    """Return a parser with the options that all of these commands have."""
    parser = Parser(command, description)
    if command == "leave":  # a default would remove a member that the user has not named
        parser.add_argument("--url", required=True, help="the member, http[s]://HOST:PORT")
    else:
        parser.add_argument(
            "--url",
            default=os.environ.get("RAFTHTTP_URL") or DEFAULT_URL,
            help=f"a member, http[s]://HOST:PORT. Also from RAFTHTTP_URL ({DEFAULT_URL})",
        )
    parser.add_secret_file(
        "the members' secret, or the key of administrators (`rafthttp secret --admin`)"
    )
    parser.add_argument("--path", default="/raft", help="the path that members connect to (/raft)")
    parser.add_argument(
        "--timeout",
        type=float,
        default=timeout,
        help=f"seconds to wait for an answer ({timeout:g})",
    )
    for option, text in (("ca", CA_HELP), ("cert", CERT_HELP), ("key", KEY_HELP)):
        file = os.environ.get(f"RAFTHTTP_TLS_{option.upper()}") or None
        parser.add_argument(f"--tls-{option}", metavar="FILE", type=Path, default=file, help=text)
    return parser


def administer(options: Namespace, request: Callable[[Administrator, str], Awaitable[_T]]) -> _T:
    """Send a request to the member at the URL.

    Args:
        options: From `administrator_parser`.
        request: Sends it with an `Administrator`, to the member at an address.

    Raises:
        CommandFailedError: with the exit code for what went wrong.
    """
    url, tls = member_url(options)
    dial = dial_tcp() if tls is None else dial_tls(tls)
    path = url.path.rstrip("/") + options.path

    async def run() -> _T:
        secrets = read_secrets(options.secret_file)
        async with Administrator(secrets, dial, path=path, scheme=url.scheme) as administrator:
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
        raise CommandFailedError(str(error)) from None
    except ValueError as error:
        raise CommandFailedError(f"{options.url}: {error}") from None


def member_url(options: Namespace) -> tuple[SplitResult, TLSFiles | None]:
    """Check the options. Return the URL with a port, and the files for TLS if it uses TLS."""
    if not 0 < options.timeout < float("inf"):
        text = f"--timeout is {options.timeout:g}; it must be above 0"
        raise CommandFailedError(text, ExitCode.USAGE)
    tls = read_tls(options.tls_cert, options.tls_key, options.tls_ca)
    given: str = options.url
    with suppress(ValueError):
        url = urlsplit(given if "://" in given else f"//{given}", "https" if tls else "http")
        if url.scheme in ("http", "https") and url.hostname:
            if url.port is None:
                url = url._replace(netloc=f"{url.netloc}:{80 if url.scheme == 'http' else 443}")
            return url, None if url.scheme == "http" else tls or TLSFiles()
    text = f"{given!r} is not a URL of the form http[s]://HOST:PORT"
    raise CommandFailedError(text, ExitCode.USAGE)
