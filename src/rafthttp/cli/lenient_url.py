"""Read only the first member of a `rafthttp://` URL, as the commands of release 0.7 did.

Unlike the adapters, commands so take a login, any path, any option, and a host without a port.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple
from urllib.parse import unquote_plus

from rafthttp.http.address_lists import parse_urls
from rafthttp.http.cluster_url import Location
from rafthttp.raft.errors import ConfigError
from rafthttp.raft.support.inputs import unquoted

_URL: Final = re.compile(r"(?is)rafthttp://(?P<authority>[^/?]+)(?P<rest>.*)")
_COMMENT: Final = re.compile(r"\s#.*")
_FURTHER_MEMBER: Final = re.compile(r"[,;\s][^\s,;?&=]*(?:://|:\d)")
_OPTION: Final = re.compile(r"[?&](?P<name>[^?&=#,;\n]+)(?:=(?P<value>[^?&#,;\n]*))?")
_AFTER_PATH: Final = re.compile(r"""\?[^@]*=|\s#|[,;\s]["']?[\w+]+://""")
"""An option's value, a comment or the next URL begins here, so a later `@` ends no login."""
_LOGIN_BEFORE_PORT: Final = re.compile(r"[^,;\s]*@(?=[\w.:%\[\]-]+:\d)")


class LenientUrl(NamedTuple):
    """The parts of a URL that count.

    Attributes:
        location: It has the first member, and the options that are not empty, as texts.
        has_further_members: If true, the URL also names other members.
    """

    location: Location
    has_further_members: bool


def parse_lenient_url(text: str) -> LenientUrl | None:
    """Read a URL, or return None unless it has exactly one address before its path or query."""
    url = _URL.fullmatch(unquoted(text))
    if url is None:
        return None
    url = _URL.fullmatch("rafthttp://" + _without_login(url["authority"], url["rest"]))
    if url is None:
        return None
    member = url["authority"]
    try:
        if "," in member or len(parse_urls(member, "the URL", "http")) != 1:
            return None
    except ConfigError:
        return None
    rest = _COMMENT.sub("", url["rest"])
    parts = _FURTHER_MEMBER.split(rest)
    options: dict[str, str] = {}
    for part in reversed(parts):  # the first URL decides, and in a URL the last value
        options.update((name, value) for name, value in find_options(part) if value)
    if "path" in options:
        options["path"] = "/" + options["path"].removeprefix("/")
    return LenientUrl(Location([member], "", options), has_further_members=len(parts) > 1)


def find_options(text: str) -> list[tuple[str, str]]:
    """Return the name, in lower case, and the value of each option. A value may be empty."""
    return [
        (_decoded(name).strip().lower(), _decoded(value))
        for name, value in _OPTION.findall(_COMMENT.sub("", f" {text}"))
        if "@" not in name  # that is the end of a password
    ]


def _decoded(written: str) -> str:
    return unquote_plus(written.strip().strip("\"'"))


def _without_login(authority: str, rest: str) -> str:
    """Return a URL from its host on. A password with a `/` or `?` reaches into `rest`.

    A path may have an `@`, too. So an address with a port gives way only to another one.
    """
    member = authority.rpartition("@")[2]
    path = _AFTER_PATH.split(rest, maxsplit=1)[0]
    if login := _LOGIN_BEFORE_PORT.match(path):
        return rest[login.end() :]
    has_password = ":" in authority.partition("[")[0]
    if has_password and "@" in path and not re.search(r".:\d+$", member):
        return rest[path.rindex("@") + 1 :]
    return member + rest
