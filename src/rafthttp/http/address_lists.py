"""Lists of members' addresses."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from rafthttp.http.validation import parse_address
from rafthttp.raft.errors import ConfigError
from rafthttp.raft.types import ServerAddress

MEMBERS_MAX: Final = 64
"""Servers in a list. Raft clusters have three to seven."""


def sorted_members(addresses: Iterable[str]) -> tuple[ServerAddress, ...]:
    """Return a list of members in the order that all servers share.

    Raises:
        ValueError: An address is malformed or occurs twice, or there are too many.
    """
    members = sorted(parse_address(address) for address in addresses)
    if len(set(members)) != len(members):
        raise ValueError("the list of members has an address twice")
    if len(members) > MEMBERS_MAX:
        raise ValueError(f"the list of members has more than {MEMBERS_MAX} addresses")
    return tuple(members)


def parse_members(members: Sequence[str], own: ServerAddress | None) -> tuple[ServerAddress, ...]:
    """Check the list of members that an application passes to `Node`; it may be empty.

    Args:
        members: The list.
        own: The node's own address, if it is known yet.

    Raises:
        ConfigError: An address is malformed or occurs twice, or the node's own is missing.
    """
    if isinstance(members, str):
        raise ConfigError(f"members is a list of addresses: [{members!r}]")
    try:
        parsed = sorted_members(members)
    except ValueError as error:
        raise ConfigError(f"members: {error}") from None
    if parsed and own is not None and own not in parsed:
        raise ConfigError(
            f"the list of members lacks this node's own address {own}: {', '.join(parsed)}."
            " The address (address=, --advertise) must be written as in the list"
        )
    return parsed
