"""Three releases of one application. The second makes every kind of change, the third is clean."""

from dataclasses import dataclass
from decimal import Decimal
from typing import Annotated

from rafthttp import Removed, Renamed, StateMachine, Was, command, migration, query


@dataclass
class FirstOrder:
    """An order of the first release."""

    name: str
    price: int
    fax: str = ""


class FirstShop(StateMachine):
    """The first release."""

    items: dict[int, FirstOrder]
    total: int = 0
    coupons: list[str]

    @command
    def add(self, name: str, price: int, fax: str = "") -> int:
        """Store an order, and return its number."""
        number = len(self.items)
        self.items[number] = FirstOrder(name, price, fax)
        self.total += price
        return number

    @command
    def add_coupon(self, code: str) -> None:
        """Store a coupon."""
        self.coupons.append(code)


@dataclass
class MarkedOrder:
    """An order of the second release."""

    customer: Annotated[str, Renamed("name")]
    price: Annotated[Decimal, Was(int)]
    fax: Annotated[str, Removed(dropped=True)] = ""


class MarkedShop(StateMachine):
    """The second release."""

    version = 2
    orders: Annotated[dict[int, MarkedOrder], Renamed("items")]
    total: Annotated[Decimal, Was(int)] = Decimal(0)
    coupons: Annotated[list[str], Removed(dropped=True)]
    by_customer: dict[str, list[int]]

    @command(name="add")
    def place(
        self,
        customer: Annotated[str, Renamed("name")],
        price: int,
        fax: Annotated[str, Removed(dropped=True)] = "",
    ) -> int:
        """Store an order, and return its number."""
        number = len(self.orders)
        if self.entry.version < 2:
            self.orders[number] = MarkedOrder(customer, price, fax)
        else:
            self.orders[number] = MarkedOrder(customer, Decimal(price))
            self.by_customer.setdefault(customer, []).append(number)
        self.total += price
        return number

    @command(removed=True)
    def add_coupon(self, code: str) -> None:
        """Store a coupon."""
        self.coupons.append(code)

    @query
    def active_version(self) -> int:
        """Return the version whose shape the state has."""
        return self.entry.version

    @migration(version=2)
    def to_decimal(self) -> None:
        """Convert the prices, and fill the index."""
        self.total = Decimal(self.total)
        for number, order in self.orders.items():
            order.price = Decimal(order.price)
            self.by_customer.setdefault(order.customer, []).append(number)


@dataclass
class CleanOrder:
    """An order of the third release."""

    customer: str
    price: Decimal


class CleanShop(StateMachine, migrated=2):
    """The third release. It edits a command, which still does the same."""

    version = 3
    oldest = 2
    orders: dict[int, CleanOrder]
    total: Decimal = Decimal(0)
    by_customer: dict[str, list[int]]

    @command(name="add")
    def place(self, customer: str, price: int) -> int:
        """Store an order, and return its number."""
        number = len(self.orders)
        self.orders[number] = CleanOrder(customer, Decimal(price))
        self.by_customer.setdefault(customer, []).append(number)
        self.total += price
        return number
