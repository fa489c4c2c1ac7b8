"""An application with marks. Version 1 has prices in cents, and version 2 has them in euros.

The part `euros` chooses version 2. With `converters` it converts, and else it has a migration. With
`oldest` it gives up version 1. Each order is also the argument of a task, which waits.

From 0.13 on, only `ages` can write version 2: its marks have a version, and a migration follows the
converters.
"""

import asyncio
from contextlib import asynccontextmanager
from decimal import Decimal
from typing import Annotated

from pydantic import BaseModel

from harness.archives.applications.common import (
    DATA,
    PARTS,
    InProcess,
    eventually,
    restore_if_lost,
    run_command,
    serving,
)
from harness.archives.applications.queues import wait_for_queue
from harness.waiting import TIMEOUT_SECONDS
from rafthttp import Node, Removed, Renamed, StateMachine, Was, command, migration
from rafthttp.raft import Raft

HAS_EUROS = "euros" in PARTS
HAS_MIGRATION = HAS_EUROS and "converters" not in PARTS
HAS_AGES = HAS_EUROS and "ages" in PARTS


def to_euros(cents):
    return Decimal(cents) / 100


def to_cents(euros):
    return int(euros * 100)


def split(name):
    first, _, last = name.rpartition(" ")
    return first, last


if HAS_MIGRATION:
    Price = Annotated[Decimal, Was(int, for_tasks=to_euros)]

    class Order(BaseModel):
        price: Price
        fee: Annotated[Decimal, Was(int, default=50, for_tasks=to_euros)] = Decimal("0.5")
        customer: Annotated[str, Renamed("name")]
        fax: Annotated[str, Removed] = ""

    ANN = {"customer": "Ann Lee"}
elif HAS_AGES:
    Price = Annotated[Decimal, Was(int, convert=to_euros, version=2)]

    class Order(BaseModel):
        price: Price
        fee: Annotated[Decimal, Was(int, convert=to_euros, version=2, default=50)] = Decimal("0.5")
        name: Annotated[str, Removed(into=("first", "last"), convert=split, version=2)] = ""
        fax: Annotated[str, Removed(dropped=True)] = ""
        first: str = ""
        last: str = ""

    ANN = {"first": "Ann", "last": "Lee"}
elif HAS_EUROS:
    Price = Annotated[Decimal, Was(int, convert=to_euros, back=to_cents)]
    Name = Annotated[str, Removed(into=("first", "last"), convert=split, back="{} {}".format)]

    class Order(BaseModel):
        price: Price
        fee: Price = Decimal("0.5")
        name: Name = ""
        fax: str = ""
        first: str = ""
        last: str = ""

    ANN = {"first": "Ann", "last": "Lee"}
else:
    Price = int

    class Order(BaseModel):
        price: Price
        fee: int = 50
        name: str
        fax: str = ""

    ANN = {"name": "Ann Lee", "fax": "555-0100"}


class Shop(StateMachine):
    orders: list[Order]
    additions: int

    if HAS_EUROS:
        version = 2
    if HAS_EUROS and "oldest" in PARTS:
        oldest = 2

    @command
    def order(self, price: Price, order: Order) -> int:
        self.enqueue("ship", price, order)
        self.orders.append(order)
        return len(self.orders)

    @command
    def add(self) -> int:
        self.additions += 1
        return self.additions

    if HAS_MIGRATION:

        @migration(version=2)
        def convert_prices(self) -> None:
            for order in self.orders:
                order.price, order.fee = to_euros(order.price), to_euros(order.fee)

    if HAS_AGES:
        earlier_sales: Decimal

        @migration(version=2)
        def sum_prices(self) -> None:
            self.earlier_sales = sum((order.price for order in self.orders), Decimal(0))


def show(order):
    name = order.customer if HAS_MIGRATION else f"{order.first} {order.last}"
    return f"{name}: {order.price:.2f} and {order.fee:.2f}"


@asynccontextmanager
async def open_data(actions):
    await restore_if_lost()
    if "take_no_snapshot" in actions:

        async def never(*_, **__):
            await asyncio.Event().wait()

        Raft.snapshot = never
    node = Node(Shop, data_dir=DATA, timeout=TIMEOUT_SECONDS)
    shipped = []
    if "finish" in actions:

        @node.task(concurrency=1)
        async def ship(price: Price, order: Order) -> None:
            shipped.append(f"{price:.2f} for {show(order)}")

    async with serving(node):
        yield Opened(node, shipped)


class Opened(InProcess):
    def __init__(self, node, shipped):
        super().__init__(node)
        self.shipped = shipped

    async def order_in_cents(self):
        await self.node.call_once("cents", Shop.order, 450, Order(price=450, **ANN))

    async def order_in_euros(self):
        price = Decimal("7.25")
        return await self.node.call_once("euros", Shop.order, price, Order(price=price, **ANN))

    async def enqueue_from_view(self):
        await self.node.enqueue("ship", 1999, Order(price=1999, **ANN))

    async def take_no_snapshot(self):
        assert len(list(DATA.glob("snapshots/0*"))) == 1, "only that of the pause"

    async def pause(self):
        await run_command("release", "pause")

    async def activate(self):
        await run_command("release", "activate")

    async def wait_for_euros(self):
        async def has_euros():
            return (await self.node.read()).orders[0].price == Decimal("4.5")

        await eventually(has_euros, "version 2 is active")

    async def read(self):
        await self.wait_for_euros()
        found = {"repeated call": await self.order_in_euros()} if "repeats" in PARTS else {}
        shop = await self.node.read()
        if HAS_AGES:
            found["earlier sales"] = f"{shop.earlier_sales:.2f}"
        return found | {"orders": list(map(show, shop.orders))}

    async def add(self):
        return await self.node.call(Shop.add)

    async def finish(self):
        await wait_for_queue(self.node.process.ask, "task/ship", waiting=0, held=0)
        return self.shipped
