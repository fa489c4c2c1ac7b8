"""Read `--url`: which members a command may ask, and how it reaches them."""

from __future__ import annotations

import os
from argparse import Namespace
from typing import NamedTuple

from rafthttp.cli.lenient_url import find_options, parse_lenient_url
from rafthttp.cli.options import read_tls
from rafthttp.cli.output import CommandFailedError, ExitCode, note
from rafthttp.http import TLSFiles
from rafthttp.http.address_lists import Url, parse_urls, split_list, split_members
from rafthttp.http.cluster_url import (
    Location,
    is_cluster_url,
    parse_location,
    parse_tls,
    refuse_lost_encryption,
    refuse_redis_url,
)
from rafthttp.http.validation import parse_path
from rafthttp.raft.errors import ConfigError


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
    """Return the member that a command acts on.

    Of several, only the user may choose. The exception is Celery's list of URLs with paths, of
    which release 0.7 took the first.
    """
    targets = read_targets(options)
    if len(targets) > 1 and parse_lenient_url(options.url):
        _warn_of_first_member(targets[0])
        return targets[0]
    return require_one_target(targets, command)


def require_one_target(targets: list[MemberTarget], command: str) -> MemberTarget:
    """Return the only member of a list, or raise `CommandFailedError`."""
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
        return _parse_targets(text, tls, path)
    except ConfigError as error:
        raise CommandFailedError(
            "--url or RAFTHTTP_URL is not a URL of the form http[s]://HOST:PORT or"
            f" rafthttp://HOST:PORT/,HOST:PORT: {error}",
            ExitCode.USAGE,
        ) from None


def names_cluster(text: str) -> bool:
    """Return whether a text is a cluster's URL. One in a comment or a query does not count."""
    try:
        parse_urls(text, "the URL", "http")
    except ConfigError:
        return is_cluster_url(text)
    return False


def read_app(url: str, *, is_needed: bool) -> str:
    """Return the `APP` of a URL that `read_targets` has accepted, or an empty text."""
    try:
        return parse_location(url).app if names_cluster(url) else ""
    except ConfigError as error:  # no adapter takes this URL, and other commands ignore its path
        if not is_needed:
            return ""
        text = f"it is unclear which application the URL means, and nothing was done: {error}"
        raise CommandFailedError(text, ExitCode.USAGE) from None


def _parse_targets(text: str, tls: TLSFiles | None, path: str | None) -> list[MemberTarget]:
    """Read the text as the adapters do, and leniently if they would refuse it."""
    try:
        location = _read_location(text)
        refuse_lost_encryption(location.options | ({"tls": tls} if tls else {}))
        targets = _make_targets(location, tls, path)
    except ConfigError:
        lenient = parse_lenient_url(text)
        if lenient is None:
            refuse_redis_url(text)
            raise
        location = lenient.location
        targets = _make_targets(location, tls, path)
        if lenient.has_further_members:
            _warn_of_first_member(targets[0])
    warn_of_ignored_encryption(text, has_tls=targets[0].tls is not None)
    if path is None and targets[0].path.endswith("/raft/raft") and targets[0].url.path:
        note(
            "rafthttp: warning: the URL's path is a prefix, to which this command adds /raft. If"
            " members connect to the path that you gave, remove /raft from the URL. Otherwise add"
            " --path /raft"
        )
    return targets


def _warn_of_first_member(target: MemberTarget) -> None:
    note(
        "rafthttp: warning: the URL names several members, and this command uses only the first,"
        f" {target.url.address}"
    )


def warn_of_ignored_encryption(text: str, *, has_tls: bool) -> None:
    """Warn of each option in a URL that asks for encryption, and has no effect."""
    advice = (
        "The connection is not encrypted; for TLS, write https://HOST:PORT, or tls=true once in a"
        " rafthttp:// URL"
    )
    if has_tls:
        advice = "Give certificates with the flags for TLS"
    ignored = [
        name
        for name, value in find_options(text)
        if name.startswith("ssl") or (name == "tls" and not has_tls and not _is_off(value))
    ]
    for name in dict.fromkeys(ignored):
        note(f"rafthttp: warning: the URL's option {name!r:.100} is ignored. {advice}")


def _is_off(value: str) -> bool:
    try:
        return bool(value) and parse_tls(value) is None
    except ConfigError:
        return False


def _make_targets(location: Location, tls: TLSFiles | None, path: str | None) -> list[MemberTarget]:
    tls = tls or parse_tls(location.options.get("tls"))
    if path is None:
        path = parse_path(location.options.get("path", "/raft"))
    urls = _read_urls(location.members, "https" if tls else "http")
    tls = None if urls[0].scheme == "http" else tls or TLSFiles()
    return [
        MemberTarget(url, tls, url.path + path, location.options.get("key_file")) for url in urls
    ]


def _read_location(text: str) -> Location:
    if not names_cluster(text):
        return Location(split_list(text, "the URL"), "", {})
    if "+memory://" in text.lower():
        raise ConfigError("rafthttp+memory:// is a storage for tests, which has no members")
    location = parse_location(text)
    if location.members:
        return location
    members = split_members(os.environ.get("RAFTHTTP_MEMBERS", ""), "RAFTHTTP_MEMBERS")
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
