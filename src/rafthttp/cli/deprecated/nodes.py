"""`rafthttp status URL`, `leave URL` and `transfer URL`, which show a token and sign nothing.

A node with a secret refuses such a change before it does anything. It is then asked with a
signature, as by today's commands.
"""

from __future__ import annotations

import asyncio
import json
from argparse import Namespace
from collections.abc import Awaitable, Callable
from functools import partial
from http import HTTPStatus
from typing import Any, Final

from rafthttp import MembershipError
from rafthttp.cli.asking import administer
from rafthttp.cli.deprecated.warning import warn
from rafthttp.cli.options import (
    add_secret_file,
    add_timeout,
    add_tls,
    add_token_file,
    read_tls,
    read_token,
    word,
)
from rafthttp.cli.output import out
from rafthttp.cli.parser import Parser
from rafthttp.cli.service.kv import with_client
from rafthttp.cli.targets import read_targets, require_one_target
from rafthttp.features.text import table
from rafthttp.http import Administrator, Dial, token_headers
from rafthttp.http.outgoing.requests import MemberClient
from rafthttp.http.validation import parse_path

_MEMBER_SECONDS: Final = 1.0
"""A member that is down must not hold up the lines of the others."""


def _options(name: str, timeout: float) -> Parser:
    parser = Parser(name, f"Deprecated: write `rafthttp {name} --url URL`.")
    parser.argument("url", "URL", "a node, http[s]://HOST:PORT", word)
    add_token_file(parser)
    add_secret_file(parser, "the members' secret, if they have one")
    add_timeout(parser, timeout)
    add_tls(parser)
    return parser


def status_options() -> Parser:
    """Return the options."""
    parser = _options("status", 5.0)
    parser.switch("--json", "print the answer as it is")
    return parser


def leave_options() -> Parser:
    """Return the options."""
    return _options("leave", 15.0)


def transfer_options() -> Parser:
    """Return the options."""
    parser = _options("transfer", 10.0)
    parser.option("--to", "ID", "the voter that is to lead")
    return parser


def status(options: Namespace) -> None:
    """Print what the node knows, and what each member says of itself."""
    warn("`rafthttp status URL`", "write `rafthttp status --url URL`")
    own = _status_of(options)
    if options.json:
        for line in json.dumps(own, indent=2).splitlines():
            out(line)
        return
    leader = "no leader known" if own["leader"] is None else f"leader {own['leader']['id']}"
    out(f"{own['id']} at {own['address']}: {own['state']} in term {own['term']}, {leader}")
    out(
        f"log to {own['last_index']}, committed to {own['commit_index']},"
        f" applied to {own['applied_index']}"
    )
    answers, silent = asyncio.run(_ask_members(options, own))
    health = {
        server["id"]: _health(server)
        for answer in answers.values()
        if answer["state"] == "leader" and answer.get("health")
        for server in answer["health"]["servers"]
    }
    rows = []
    for server in own["servers"]:
        said = answers.get(server["id"], {"state": "no answer"})
        rows.append(
            [
                *(server[key] for key in ("id", "address", "suffrage")),
                *(said.get(key, "") for key in ("state", "last_index", "applied_index")),
                health.get(server["id"], ""),
            ]
        )
    names = ("id", "address", "suffrage", "role", "log", "applied", "health")
    for line in filter(None, table(names, rows)):
        out(line)
    for server_id, reason in silent.items():
        out(f"{server_id} does not answer: {reason}")
    if own.get("join_error"):
        out(f"not joined yet: {own['join_error']}")
    elif own.get("member") is False:
        out(f"{own['id']} is no member of a cluster now: started with --join it is one again")


def _status_of(options: Namespace) -> dict[str, Any]:
    one = Namespace(**vars(options) | {"url": [options.url]})
    return with_client(one, lambda client: client.status(), discover=False)


async def _ask_members(
    options: Namespace, own: dict[str, Any]
) -> tuple[dict[str, dict[str, Any]], dict[str, str]]:
    """Return the status of each member that answers, and the reason for each other one."""
    from rafthttp.kv.client import KVClient, ServiceError

    url = read_targets(options)[0].url
    token, tls = read_token(options), read_tls(options)
    answers, silent = {own["id"]: own}, {}

    async def ask(server_id: str, address: str) -> None:
        at = f"{url.scheme}://{address}{url.path}"
        try:
            async with KVClient(
                [at],
                token=token,
                timeout=min(options.timeout, _MEMBER_SECONDS),
                ssl=None if tls is None else tls.client,
                discover=False,
            ) as client:
                said = await client.status()
        except (ServiceError, ValueError) as error:
            silent[server_id] = str(error).removeprefix(f"{at}: ")
            return
        if said["id"] == server_id:
            answers[server_id] = said
        else:
            silent[server_id] = f"{said['id']} is at {address}"

    others = [server for server in own["servers"] if server["id"] != own["id"]]
    await asyncio.gather(*(ask(server["id"], server["address"]) for server in others))
    return answers, silent


def _health(server: dict[str, Any]) -> str:
    if server["healthy"]:
        return "healthy"
    if server["last_contact"] is None:
        return "not heard yet"
    if server["silent_for"] >= 1:
        return f"silent for {server['silent_for']:.0f} s"
    return f"{server['lag']} behind, heard {server['last_contact']:.1f} s ago"


def leave(options: Namespace) -> None:
    """Make the node leave its cluster."""
    warn("`rafthttp leave URL`", _advice("leave"))
    left = _change("leave", options, lambda admin, member: admin.leave(member, options.timeout))
    out(f"{left} has left its cluster and stops")


def transfer(options: Namespace) -> None:
    """Let another voter lead."""
    warn("`rafthttp transfer URL`", _advice("transfer"))
    leader = _change(
        "transfer",
        options,
        lambda admin, member: admin.transfer(member, options.to, options.timeout),
    )
    out(f"{leader} leads")


def _advice(name: str) -> str:
    return f"once the nodes have --members, write `rafthttp {name} --url URL --secret-file FILE`"


def _change(
    name: str, options: Namespace, request: Callable[[Administrator, str], Awaitable[str]]
) -> str:
    prefix = require_one_target(read_targets(options), f"{name} URL").url.path
    options.path = _status_of(options)["path"].removeprefix(prefix)

    async def unsigned(admin: Administrator, member: str) -> str | None:
        try:
            return await request(admin, member)
        except MembershipError as error:
            if error.status not in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
                raise
            return None

    done = administer(options, unsigned, connect=partial(_Unsigned, read_token(options)))
    return administer(options, request) if done is None else done


class _Unsigned(Administrator):
    """Shows the members' token, if they have one."""

    def __init__(self, token: str | None, dial: Dial, *, path: str, scheme: str) -> None:
        headers = None if token is None else token_headers(token)
        self._client = MemberClient(parse_path(path), dial, headers=headers)
        self._scheme = scheme
