"""A shop in cents, and its release in euros, which has no code for the past and needs a pause."""

from decimal import Decimal
from typing import Annotated

from pydantic import BaseModel

from rafthttp import StateMachine, Was, command, query


def _shop_in_cents() -> type[StateMachine]:
    class Order(BaseModel):
        price: int

    class Shop(StateMachine):
        orders: list[Order]

        @command
        def add(self, price: int) -> int:
            self.orders.append(Order(price=price))
            return len(self.orders)

        @query
        def total(self) -> int:
            return sum(order.price for order in self.orders)

    return Shop


def to_euros(cents: int) -> Decimal:
    """Convert a price."""
    return Decimal(cents) / 100


Price = Annotated[Decimal, Was(int, convert=to_euros)]


def _shop_in_euros() -> type[StateMachine]:
    class Order(BaseModel):
        price: Price

    class Shop(StateMachine):
        version = oldest = 2
        orders: list[Order]

        @command
        def add(self, price: Price) -> int:
            self.orders.append(Order(price=price))
            return len(self.orders)

        @query
        def total(self) -> Price:
            return sum((order.price for order in self.orders), Decimal(0))

    return Shop


CentShop = _shop_in_cents()
EuroShop = _shop_in_euros()
