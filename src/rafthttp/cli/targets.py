"""Read `--url`: which members a command may ask, and how it reaches them."""

from __future__ import annotations

import os
import re
from argparse import Namespace
from typing import Final, NamedTuple

from rafthttp.cli.options import read_tls
from rafthttp.cli.output import CommandFailedError, ExitCode
from rafthttp.http import TLSFiles
from rafthttp.http.address_lists import Url, parse_urls, split_list
from rafthttp.http.cluster_url import (
    Location,
    is_cluster_url,
    parse_location,
    parse_tls,
    refuse_lost_encryption,
)
from rafthttp.http.validation import parse_path
from rafthttp.raft.errors import ConfigError
from rafthttp.raft.support.inputs import unquoted

_LAX_URL: Final = re.compile(r"(?i)rafthttp://(?:[^/?]*@)?([^/?,;@\s]+)(?:/[^?,;@\s]*)?")
"""Unlike the adapters, commands also take one host with a login, any path, or no port."""


class MemberTarget(NamedTuple):
    """A member that a command may ask.

    Attributes:
        url: Its path is the prefix of the member's pages, if the user has given one.
        tls: These are the files for TLS, or None without TLS.
        path: This is the whole path of the endpoint for members.
        key_file: The URL names this file with a client's key.
    """

    url: Url
    tls: TLSFiles | None
    path: str
    key_file: str | None


def read_targets(options: Namespace) -> list[MemberTarget]:
    """Return the members of `--url`, in its order. Flags come before the URL's options.

    Raises:
        CommandFailedError: The URL or the timeout is not valid.
    """
    if not 0 < options.timeout < float("inf"):
        text = f"--timeout is {options.timeout:g}; it must be above 0"
        raise CommandFailedError(text, ExitCode.USAGE)
    return parse_targets(options.url, read_tls(options), vars(options).get("path"))


def read_only_target(options: Namespace, command: str) -> MemberTarget:
    """Return the member that a command acts on. Of several, only the user may choose."""
    targets = read_targets(options)
    if len(targets) > 1:
        addresses = ", ".join(target.url.address for target in targets)
        raise CommandFailedError(
            f"`{command}` acts on one member, and nothing was done. Give --url with only one of"
            f" {addresses}",
            ExitCode.USAGE,
        )
    return targets[0]


def parse_targets(text: str, tls: TLSFiles | None, path: str | None = None) -> list[MemberTarget]:
    """Read a cluster's URL, or a list of `[http[s]://]HOST[:PORT][/PREFIX]`.

    Raises:
        CommandFailedError: The text is neither.
    """
    try:
        location = _read_location(text)
        refuse_lost_encryption(location.options | ({"tls": tls} if tls else {}))
        tls = tls or parse_tls(location.options.get("tls"))
        if path is None:
            path = parse_path(location.options.get("path", "/raft"))
        urls = _read_urls(location.members, "https" if tls else "http")
    except ConfigError as error:
        raise CommandFailedError(
            "--url or RAFTHTTP_URL is not a URL of the form http[s]://HOST:PORT or"
            f" rafthttp://HOST:PORT,HOST:PORT: {error}",
            ExitCode.USAGE,
        ) from None
    tls = None if urls[0].scheme == "http" else tls or TLSFiles()
    return [
        MemberTarget(url, tls, url.path + path, location.options.get("key_file")) for url in urls
    ]


def _read_location(text: str) -> Location:
    if not is_cluster_url(text):
        return Location(split_list(text, "the URL"), "", {})
    if "+memory://" in text.lower():
        raise ConfigError("rafthttp+memory:// is a storage for tests, which has no members")
    try:
        location = parse_location(text)
    except ConfigError:
        if lax := _LAX_URL.fullmatch(unquoted(text)):
            return Location([lax[1]], "", {})
        raise
    if location.members:
        return location
    members = split_list(os.environ.get("RAFTHTTP_MEMBERS", ""), "RAFTHTTP_MEMBERS")
    if not members:
        raise ConfigError("it names no member, and RAFTHTTP_MEMBERS is not set")
    return location._replace(members=members)


def _read_urls(entries: list[str], default_scheme: str) -> list[Url]:
    if not entries:
        raise ConfigError("it is empty")
    if len(entries) > 1:
        parse_urls(entries, "the URL")  # each needs a scheme or a port: a stray word is no host
    urls = list(dict.fromkeys(parse_urls(entries, "the URL", default_scheme)))
    if len({(url.scheme, url.path) for url in urls}) > 1:
        raise ConfigError("all its members must have the same scheme and path")
    return urls
