"""An application whose command builds a model. Version 2 changes a type and a default in that.

The part `euros` chooses version 2. With `converters` it converts, and else it has a migration. With
`oldest` it gives up version 1. Today's rules accept these marks, even in a pending release.

Up to 0.12, version 2 has also run the commands of version 1, and has built their models in cents.
"""

from contextlib import asynccontextmanager
from decimal import Decimal
from typing import Annotated

from pydantic import BaseModel

from harness.archives.applications.common import (
    DATA,
    PARTS,
    InProcess,
    eventually,
    run_command,
    serving,
)
from harness.waiting import TIMEOUT_SECONDS
from rafthttp import Node, StateMachine, Was, command, migration

HAS_EUROS = "euros" in PARTS
HAS_MIGRATION = HAS_EUROS and "converters" not in PARTS


def to_euros(cents):
    return Decimal(cents) / 100


if HAS_EUROS:
    HOW = {"for_tasks" if HAS_MIGRATION else "convert": to_euros}
    Price = Annotated[Decimal, Was(int, **HOW)]

    class Ticket(BaseModel):
        price: Price
        fee: Annotated[Decimal, Was(int, default=50, **HOW)] = Decimal("0.5")

else:
    Price = int

    class Ticket(BaseModel):
        price: Price
        fee: int = 50


class Station(StateMachine):
    tickets: list[Ticket]
    additions: int

    if HAS_EUROS:
        version = 2
    if HAS_EUROS and "oldest" in PARTS:
        oldest = 2

    @command
    def sell(self, price: Price) -> int:
        self.enqueue("print_ticket", price, Ticket(price=price))
        self.tickets.append(Ticket(price=price))
        return len(self.tickets)

    @command
    def add(self) -> int:
        self.additions += 1
        return self.additions

    if HAS_MIGRATION:

        @migration(version=2)
        def convert_prices(self) -> None:
            for ticket in self.tickets:
                ticket.price, ticket.fee = to_euros(ticket.price), to_euros(ticket.fee)


def show(ticket):
    return f"{ticket.price:.2f} and {ticket.fee:.2f}"


@asynccontextmanager
async def open_data(actions):
    node = Node(Station, data_dir=DATA, timeout=TIMEOUT_SECONDS)
    printed = []
    if "finish" in actions:

        @node.task(concurrency=1)
        async def print_ticket(price: Price, ticket: Ticket) -> None:
            printed.append(f"{price:.2f} for {show(ticket)}")

    async with serving(node):
        yield Opened(node, printed)


class Opened(InProcess):
    def __init__(self, node, printed):
        super().__init__(node)
        self.printed = printed

    async def activate(self):
        await run_command("release", "activate")

    async def wait_for_euros(self):
        async def has_euros():
            return (await self.node.read()).tickets[0].price == Decimal("4.5")

        await eventually(has_euros, "version 2 is active")

    async def read(self):
        await self.wait_for_euros()
        return list(map(show, (await self.node.read()).tickets))

    async def add(self):
        return await self.node.call(Station.add)

    async def finish(self):
        async def are_all_printed():
            return len(self.printed) >= len((await self.node.read()).tickets)

        await eventually(are_all_printed, "each task has run")
        return self.printed
