"""Read lists of addresses as people write them, for `Node`, `Client` and the command line.

A list is one text or several. Commas, semicolons, spaces or line ends separate its entries. Quotes,
comments, and the brackets and dashes of a list in JSON or YAML do not count.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import pairwise
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from rafthttp.http.passwords import SECRET_NAME, mark_password_pieces, quoted, without_secrets
from rafthttp.http.validation import parse_address
from rafthttp.interpreter.secrecy import Secret, hides_variables
from rafthttp.raft.errors import ConfigError
from rafthttp.raft.support.inputs import unquoted
from rafthttp.raft.types import ServerAddress

MEMBERS_MAX: Final = 64
"""Servers in a list. Raft clusters have three to seven."""


_PORTS: Final = {"http": 80, "https": 443}
_CLUSTER_SCHEME: Final = re.compile(r"^rafthttp://", re.IGNORECASE)
_TLS_OPTION: Final = "?tls=true"


class Url(NamedTuple):
    """An entry of a list. `str` returns it as a URL, without a slash at the end.

    Attributes:
        scheme: `http` or `https`; empty if neither the entry nor a default names one.
        address: `HOST:PORT`, with the host as it was written.
        path: Empty, or a path without a slash at the end.
        user: Empty, or `USER:PASSWORD@`.
    """

    scheme: str
    address: str
    path: str = ""
    user: str = ""

    def __str__(self) -> str:
        start = f"{self.scheme}://" if self.scheme else ""
        return f"{start}{self.user}{self.address}{self.path}"


@hides_variables
def split_list(texts: str | Iterable[str], name: str) -> list[str]:
    """Return the entries of a list, unchecked. `name` is the setting's name in messages.

    An entry that may be a piece of a password is a `Secret`, which `quoted` does not show.

    Raises:
        ConfigError: An item is no text; or all entries are empty, as unset variables leave them.
    """
    items = [texts] if isinstance(texts, str | bytes) else list(texts)
    entries: list[str] = []
    for item in items:
        if not isinstance(item, str):
            raise ConfigError(f"{name}: {without_secrets(repr(item)):.100} is not a text")
        text = unquoted("\n".join(_uncommented(line, name) for line in unquoted(item).splitlines()))
        # The brackets of an IPv6 address stay.
        if re.fullmatch(r"(?s)\[(?![0-9A-Fa-f.]*:[0-9A-Fa-f.]*:[\w:.%]*\]).*\]", text):
            text = text[1:-1]
        pieces = [entry for entry in re.split(r"""[\s,;"']+""", text) if entry not in ("", "-")]
        entries += map(Secret, pieces) if isinstance(item, Secret) else pieces
    if not entries and (len(items) > 1 or any("," in item and "#" not in item for item in items)):
        shown = without_secrets(repr(texts))
        raise ConfigError(f"{name}: {shown:.100} has only empty entries; is a variable not set?")
    return mark_password_pieces(entries, ",".join(items))


@hides_variables
def split_members(texts: str | Iterable[str], name: str) -> list[str]:
    """Return the entries of a list of members, which may be the URL that `rafthttp member` prints.

    With `?tls=true`, each entry begins with `https://`. Any other option stays in its entry.

    Raises:
        ConfigError: As for `split_list`.
    """
    entries = split_list(texts, name)
    if not any(map(_CLUSTER_SCHEME.match, entries)):
        return entries
    scheme = "https://" if entries[-1].endswith(_TLS_OPTION) else ""
    return [_with_scheme(entry, scheme) for entry in entries]


@hides_variables
def _with_scheme(entry: str, scheme: str) -> str:
    address = _CLUSTER_SCHEME.sub("", entry)
    if scheme:
        address = address.removesuffix(_TLS_OPTION)
    text = address if "://" in address else scheme + address
    return Secret(text) if isinstance(entry, Secret) else text


def _uncommented(line: str, name: str) -> str:
    """Return a line without its comment. Refuse one that may hide more than was meant."""
    text, *comment = re.split(r"(?<!\S)#", line, maxsplit=1)
    if comment and text.strip() and re.search(r"\S:\d+/?[\s,;\"']+\S+:\d", comment[0]):
        raise ConfigError(
            f"{name}: the # in {quoted(line)} hides all later entries. Delete the entry that is"
            " not wanted, or write one entry a line"
        )
    return text


@hides_variables
def parse_urls(texts: str | Iterable[str], name: str, default_scheme: str = "") -> list[Url]:
    """Read a list of `[http[s]://]HOST[:PORT][/PATH]`, and keep its order.

    Args:
        texts: The list; it may be empty.
        name: The setting's name in messages.
        default_scheme: For entries without a scheme. Without it, such an entry needs a port.

    Raises:
        ConfigError: An entry is malformed; the message quotes it.
    """
    return [_parse_url(entry, name, default_scheme) for entry in split_list(texts, name)]


def _parse_url(entry: str, name: str, default_scheme: str) -> Url:
    try:
        parts = urlsplit(entry if "://" in entry else f"//{entry}", default_scheme)
        user, at, address = parts.netloc.rpartition("@")
        port = _PORTS.get(parts.scheme) if parts.port is None else parts.port
        is_http = not parts.scheme or parts.scheme in _PORTS
        if is_http and parts.hostname and port and entry.isprintable():
            if parts.port is None:
                address = f"{address.removesuffix(':')}:{port}"
            return Url(parts.scheme, address, parts.path.rstrip("/"), Secret(user + at))
    except ValueError:
        pass
    raise ConfigError(
        f"{name}: {quoted(entry)} is not HOST:PORT or http[s]://HOST:PORT with a port from 1 to"
        " 65535; an IPv6 address needs brackets"
    )


@hides_variables
def parse_addresses(texts: str | Iterable[str], name: str) -> list[ServerAddress]:
    """Read a list of members' addresses, and keep its order. See `names_tls` for the scheme.

    Raises:
        ConfigError: An entry is malformed, or has more than an address; the message quotes it.
    """
    addresses = []
    for entry in split_members(texts, name):
        if named := re.fullmatch(r"[\w.-]+=(.+)", entry):
            if isinstance(entry, Secret) or SECRET_NAME.search(entry):
                raise ConfigError(f"{name}: {quoted(entry)} is not HOST:PORT; remove it")
            raise ConfigError(
                f"{name}: {quoted(entry)} has a name; write only {quoted(named[1])}, and give"
                " each member its name by RAFTHTTP_ID"
            )
        url = _parse_url(entry, name, "")
        if url.path or url.user or "?" in entry or "#" in entry:
            may_be_password = isinstance(entry, Secret) or entry.count("@") > url.user.count("@")
            address = "HOST:PORT" if may_be_password else url.address
            raise ConfigError(
                f"{name}: {quoted(entry)} has more than an address; write {address}"
                + (", and pass the path of the endpoint as path=" if url.path else "")
            )
        try:
            addresses.append(parse_address(url.address))
        except ValueError as error:
            raise ConfigError(f"{name}: {quoted(entry)}: {error}") from None
    return addresses


@hides_variables
def names_tls(texts: str | Iterable[str], name: str) -> bool:
    """Return whether an entry of a list begins with `https://`.

    Raises:
        ConfigError: An entry is malformed, or another one begins with `http://`.
    """
    example = {url.scheme: quoted(str(url)) for url in parse_urls(split_members(texts, name), name)}
    if "http" in example and "https" in example:
        raise ConfigError(
            f"{name} has both {example['http']} and {example['https']}; use TLS for all, or none"
        )
    return "https" in example


def sorted_members(addresses: Iterable[str]) -> tuple[ServerAddress, ...]:
    """Return a list of members in the order that all servers share.

    Raises:
        ValueError: An address is malformed or occurs twice, or there are too many.
    """
    members = sorted(parse_address(address) for address in addresses)
    for first, second in pairwise(members):
        if first == second:
            raise ValueError(f"the list of members has an address twice: {first!r}")
    if len(members) > MEMBERS_MAX:
        raise ValueError(f"the list of members has more than {MEMBERS_MAX} addresses")
    return tuple(members)


@hides_variables
def parse_members(
    members: str | Iterable[str], own: ServerAddress | None
) -> tuple[ServerAddress, ...]:
    """Check the list of members that an application passes to `Node`; it may be empty.

    Args:
        members: The list.
        own: The node's own address, if it is known yet.

    Raises:
        ConfigError: An address is malformed or occurs twice, or the node's own is missing.
    """
    addresses = parse_addresses(members, "members")
    try:
        parsed = sorted_members(addresses)
    except ValueError as error:
        raise ConfigError(f"members: {error}") from None
    if parsed and own is not None and own not in parsed:
        raise ConfigError(
            f"the list of members lacks this node's own address {own}: {', '.join(parsed)}."
            " The address (address=, --advertise) must be written as in the list"
        )
    return parsed
