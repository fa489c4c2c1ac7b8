"""A member whose release splits a name and turns cents into euros. `SHOP_RELEASE` chooses how."""

import os
from dataclasses import dataclass
from decimal import Decimal
from typing import Annotated

from rafthttp import Node, Removed, StateMachine, Was, command, migration, query


def _to_euros(cents: int) -> Decimal:
    return Decimal(cents) / 100


def _split(name: str) -> tuple[str, str]:
    first, _, last = name.partition(" ")
    return first, last


@dataclass
class _FirstOrder:
    price: int
    name: str = ""


@dataclass
class _MigratedOrder:
    price: Annotated[Decimal, Was(int)]
    name: Annotated[str, Removed(into=("first", "last"))] = ""
    first: str = ""
    last: str = ""


@dataclass
class _ConvertedOrder:
    price: Annotated[Decimal, Was(int, convert=_to_euros)]
    name: Annotated[str, Removed(into=("first", "last"), convert=_split)] = ""
    first: str = ""
    last: str = ""


class First(StateMachine):
    """The release before the change."""

    orders: dict[int, _FirstOrder]

    @command
    def fill(self, count: int) -> None:
        """Add orders of a thousand customers."""
        for number in range(count):
            self.place(f"customer {number % 1000}", number)

    @command
    def place(self, name: str, cents: int) -> None:
        """Store an order."""
        self.orders[len(self.orders)] = _FirstOrder(cents, name)


class ByHand(First):
    """The release with a migration."""

    version = 2
    orders: dict[int, _MigratedOrder]

    @command
    def place(self, name: str, cents: int) -> None:
        """Store an order."""
        self.orders[len(self.orders)] = _MigratedOrder(_to_euros(cents), "", *_split(name))

    @query
    def active_version(self) -> int:
        """Return the version whose shape the state has."""
        return self.entry.version

    @migration(version=2)
    def convert(self) -> None:
        """Do what the converters do."""
        for order in self.orders.values():
            order.price = _to_euros(order.price)
            order.first, order.last = _split(order.name)


class Converting(First):
    """The release with converters."""

    version = 2
    orders: dict[int, _ConvertedOrder]

    @command
    def place(self, name: str, cents: int) -> None:
        """Store an order."""
        self.orders[len(self.orders)] = _ConvertedOrder(_to_euros(cents), "", *_split(name))

    @query
    def active_version(self) -> int:
        """Return the version whose shape the state has."""
        return self.entry.version


_RELEASES = {release.__name__: release for release in (First, ByHand, Converting)}
node = Node(_RELEASES[os.environ.get("SHOP_RELEASE", "First")])
