"""`rafthttp kv`: read, write, delete and watch keys through any node."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from functools import partial
from pathlib import Path
from typing import Annotated, Final, TypeVar

import msgspec
import typer

from rafthttp.cli.options import (
    Timeout,
    TokenFile,
    Urls,
    client_context,
    explained,
    with_tls,
)
from rafthttp.cli.output import CommandFailedError, ExitCode
from rafthttp.cli.plain import DEFAULT_URL, read_token
from rafthttp.kv.client import KVClient, ServiceError
from rafthttp.kv.consistency import Consistency

app: Final = typer.Typer(help="Read and write keys.", no_args_is_help=True)

_T = TypeVar("_T")
Key = Annotated[str, typer.Argument(metavar="KEY", help="Any text; slashes are fine.")]
IfMatch = Annotated[
    str | None, typer.Option(metavar="ETAG", help="Only if the present value has this SHA-256.")
]
IfNoneMatch = Annotated[
    str | None, typer.Option(metavar="ETAG", help="Only if it has another; '*' if the key is new.")
]
ReadConsistency = Annotated[
    Consistency,
    typer.Option(
        "--consistency", help="`stale` reads this node's own state, which may be outdated."
    ),
]


@app.command()
@with_tls
def get(
    key: Key,
    url: Urls = None,
    token_file: TokenFile = None,
    timeout: Timeout = 10.0,
    consistency: ReadConsistency = Consistency.LINEARIZABLE,
) -> None:
    """Write a value to stdout."""
    value = _with_client(
        url, token_file, timeout, lambda client: client.get(key, consistency=consistency)
    )
    if value is None:
        raise CommandFailedError(f"there is no key {key!r}")
    sys.stdout.buffer.write(value)
    sys.stdout.buffer.flush()


@app.command()
@with_tls
def put(
    key: Key,
    value: Annotated[
        str | None, typer.Argument(metavar="VALUE", help="The value. [default: read it from stdin]")
    ] = None,
    file: Annotated[Path | None, typer.Option("--file", help="Read the value from a file.")] = None,
    if_match: IfMatch = None,
    if_none_match: IfNoneMatch = None,
    url: Urls = None,
    token_file: TokenFile = None,
    timeout: Timeout = 10.0,
) -> None:
    """Store a value."""
    if value is not None and file is not None:
        raise CommandFailedError("give VALUE or --file, not both", ExitCode.USAGE)
    if value is not None:
        data = value.encode("utf-8", "surrogateescape")
    elif file is not None:
        try:
            data = file.read_bytes()
        except OSError as error:
            raise CommandFailedError(f"cannot read {file}: {error.strerror}") from None
    else:
        data = sys.stdin.buffer.read()
    write = partial(
        KVClient.put, key=key, value=data, if_match=if_match, if_none_match=if_none_match
    )
    if not _with_client(url, token_file, timeout, write):
        raise CommandFailedError(f"the condition does not hold for {key!r}; nothing was changed")


@app.command()
@with_tls
def delete(
    key: Key,
    if_match: IfMatch = None,
    url: Urls = None,
    token_file: TokenFile = None,
    timeout: Timeout = 10.0,
) -> None:
    """Delete a key. A missing key is not an error."""
    write = partial(KVClient.delete, key=key, if_match=if_match)
    if not _with_client(url, token_file, timeout, write):
        raise CommandFailedError(f"the condition does not hold for {key!r}; nothing was changed")


@app.command()
@with_tls
def watch(
    prefix: Annotated[str, typer.Argument(metavar="PREFIX", help="Only keys that begin so.")] = "",
    after: Annotated[
        int | None, typer.Option(metavar="INDEX", help="Resume after this event.")
    ] = None,
    url: Urls = None,
    token_file: TokenFile = None,
    timeout: Timeout = 10.0,
) -> None:
    """Print each change as a line of JSON, until Ctrl-C."""

    async def follow(client: KVClient) -> None:
        async with aclosing(client.watch(prefix, after=after)) as events:
            async for event in events:
                sys.stdout.buffer.write(msgspec.json.encode(event) + b"\n")
                sys.stdout.buffer.flush()

    _with_client(url, token_file, timeout, follow)


def _with_client(
    urls: list[str] | None,
    token_file: Path | None,
    timeout: float,
    call: Callable[[KVClient], Awaitable[_T]],
) -> _T:
    if not timeout > 0:
        raise CommandFailedError(f"--timeout is {timeout:g}; it must be above 0", ExitCode.USAGE)
    token = read_token(token_file)

    async def run() -> _T:
        async with KVClient(
            urls or [DEFAULT_URL],
            token=token,
            timeout=timeout,
            ssl=client_context(),
        ) as client:
            return await call(client)

    try:
        return asyncio.run(run())
    except ServiceError as error:
        unknown = error.outcome.value == "unknown"
        tail = " (the change may have been made all the same)" if unknown else ""
        code = ExitCode.OUTCOME_UNKNOWN if unknown else ExitCode.FAILED
        if not unknown and error.status == 503:
            code = ExitCode.NOT_HEALTHY
        raise CommandFailedError(f"{explained(error, token_file)}{tail}", code) from None
    except ValueError as error:
        raise CommandFailedError(str(error)) from None
