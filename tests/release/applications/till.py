"""A till that counts in cents. Its release in euros has no code for the past, and needs a pause."""

from decimal import Decimal
from typing import Annotated

from pydantic import BaseModel
from serving import serve

from rafthttp import Node, StateMachine, Was, command

HAS_EUROS = False
"""Whether this is the second release."""


def to_euros(cents: int) -> Decimal:
    return Decimal(cents) / 100


Price = Annotated[Decimal, Was(int, convert=to_euros)] if HAS_EUROS else int
POSTAGE = Decimal("0.50") if HAS_EUROS else 50


class Order(BaseModel):
    price: Price


class Till(StateMachine):
    version = 2 if HAS_EUROS else 1
    orders: dict[int, Order]
    count: int

    @command
    def order(self, number: int, price: Price) -> int:
        self.orders[number] = Order(price=price + POSTAGE)
        self.count += 1
        return self.count


node = Node(Till)


async def write(number):
    """Orders something for `number` euros and 25 cents. Returns the count of orders."""
    price = number + Decimal("0.25") if HAS_EUROS else 100 * number + 25
    return await node.call_once(f"order/{number}", Till.order, number, price)


serve(node, write)
