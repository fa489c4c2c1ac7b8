"""A rental service whose view enqueues bills. Only its release in euros runs them."""

import os
from decimal import Decimal
from typing import Annotated

from pydantic import BaseModel
from serving import Probe, serve

from rafthttp import Node, Was, command

HAS_EUROS = False
"""Whether this is the second release."""

os.environ["RAFTHTTP_RUN_TASKS"] = "1" if HAS_EUROS else "0"


def to_euros(cents: int) -> Decimal:
    return Decimal(cents) / 100


Price = Annotated[Decimal, Was(int, convert=to_euros)] if HAS_EUROS else int


class Rental(BaseModel):
    customer: str
    price: Price


class Rentals(Probe):
    version = oldest = 2 if HAS_EUROS else 1
    rentals: list[Rental]
    bills: list[str]

    @command
    def rent(self, rental: Rental) -> None:
        self.rentals.append(rental)

    @command
    def record(self, bill: str) -> None:
        self.bills.append(bill)


node = Node(Rentals, timeout=60)


@node.task()
async def send_bill(rental: Rental, deposit: Price) -> None:
    bill = f"{rental.customer}: {rental.price!r} and {deposit!r}"
    await node.call_once(f"bill/{rental.customer}", Rentals.record, bill)


async def rent(customer, price, deposit):
    """Takes the amounts as text, in the unit of this release."""
    amount = Decimal if HAS_EUROS else int
    rental = Rental(customer=customer, price=amount(price))
    await node.call_once(f"rent/{customer}", Rentals.rent, rental)
    await node.enqueue(send_bill, rental, amount(deposit))


async def summary():
    state = await node.read()
    return {"prices": [repr(one.price) for one in state.rentals], "bills": sorted(state.bills)}


serve(node, rent, summary)
