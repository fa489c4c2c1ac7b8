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
_OPTION: Final = re.compile(r"[?&](?P<name>[^?&=]+)=(?P<value>[^?&#,;\n]*)")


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
    member = url["authority"].rpartition("@")[2]
    try:
        if "," in member or len(parse_urls(member, "the URL", "http")) != 1:
            return None
    except ConfigError:
        return None
    rest = _COMMENT.sub("", url["rest"])
    parts = _FURTHER_MEMBER.split(rest)
    options: dict[str, str] = {}
    for name, written in _OPTION.findall("\n".join(parts)):
        if value := unquote_plus(written.strip().strip("\"'")):
            options.setdefault(unquote_plus(name).strip().lower(), value)
    if "path" in options:
        options["path"] = "/" + options["path"].removeprefix("/")
    return LenientUrl(Location([member], "", options), has_further_members=len(parts) > 1)
