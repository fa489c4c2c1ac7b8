"""`Order`: which member a client asks next.

That is the member of its own host, if it was given a node; then the one that answered last.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, Protocol

from rafthttp.raft.errors import ForwardError
from rafthttp.raft.types import ServerAddress

LOCAL: Final = ServerAddress("this host's member")
"""Stands for the address of the member that is reached without HTTP."""


class NoMemberError(ForwardError):
    """Nothing listens where a member should, so waiting for an answer is in vain."""


class Local(Protocol):
    """What the order depends on; see `OwnHost`."""

    @property
    def is_absent(self) -> bool:
        """Whether an attempt has just found no member on this host."""
        ...

    def admits(self, address: ServerAddress) -> bool:
        """Return whether to ask this address by HTTP now."""
        ...


class Order:
    """The preferences of one client.

    Args:
        addresses: of the members.
        local: None for a client without a node.

    Attributes:
        avoids_local: whether to ask this host's member last, because it is silent or cut off.
    """

    def __init__(self, addresses: Sequence[ServerAddress], local: Local | None) -> None:
        self.avoids_local = False
        self._addresses = addresses
        self._local = local
        self._preferred = 0

    def first(self) -> ServerAddress | None:
        """Return the member that is likely to get the next request. Any thread may call this."""
        local = self._local
        if local is None:
            return self._addresses[self._preferred]
        if not (self.avoids_local or local.is_absent):
            return LOCAL
        if self._addresses and local.admits(address := self._addresses[self._preferred]):
            return address
        return None

    def round(self, after: ServerAddress | None = None) -> Iterator[ServerAddress]:
        """Yield each member once. Asking for the next one means that this one has failed.

        Args:
            after: a member that has failed just before, and is left out.
        """
        return (address for address in self._round() if address != after)

    def _round(self) -> Iterator[ServerAddress]:
        local, is_last = self._local, self.avoids_local
        if local is not None and not is_last:
            yield LOCAL
        first, count = self._preferred, len(self._addresses)
        for position in (number % count for number in range(first, first + count)):
            if local is None or local.admits(self._addresses[position]):
                yield self._addresses[position]
                self._preferred = (position + 1) % count
        if is_last:
            yield LOCAL

    def prefer(self, address: ServerAddress) -> None:
        """Note that a member has answered."""
        if address == LOCAL:
            self.avoids_local = False
        else:
            self._preferred = self._addresses.index(address)
