"""An application with `back=` and bare `Removed`, which 0.10 to 0.12 have accepted in any release.

The part `euros` chooses version 2. It converts prices, and has a migration. That names `phone`, so
this attribute counts as moved, and `fax` as dropped. Each guest is also the argument of a task.

Ann has checked in under version 1, Bob during a hold of version 2, and Eve after its activation.
"""

import os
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
from harness.waiting import TIMEOUT_SECONDS
from rafthttp import Node, Removed, StateMachine, Was, command, migration

HAS_EUROS = "euros" in PARTS


def to_euros(cents):
    return Decimal(cents) / 100


def to_cents(euros):
    return int(euros * 100)


if HAS_EUROS:
    Price = Annotated[Decimal, Was(int, convert=to_euros, back=to_cents)]

    class Guest(BaseModel):
        name: str
        price: Price
        tip: Price = Decimal("0.5")
        phone: Annotated[str, Removed] = ""
        fax: Annotated[str, Removed] = ""
        contact: str = ""

else:
    Price = int

    class Guest(BaseModel):
        name: str
        price: Price
        tip: Price = 50
        phone: str = ""
        fax: str = ""


class Hotel(StateMachine):
    guests: list[Guest]
    additions: int

    if HAS_EUROS:
        version = 2

    @command
    def check_in(self, name: str, price: Price, number: str) -> int:
        if self.entry.version < 2:
            guest = Guest(name=name, price=price, phone=number, fax="555-0199")
        else:
            guest = Guest(name=name, price=price, contact=f"tel:{number}")
        self.enqueue("greet", guest)
        self.guests.append(guest)
        return len(self.guests)

    @command
    def add(self) -> int:
        self.additions += 1
        return self.additions

    if HAS_EUROS:

        @migration(version=2)
        def move_phones(self) -> None:
            for guest in self.guests:
                guest.contact = f"tel:{guest.phone}"


def show(guest, contact):
    return f"{guest.name}: {guest.price:.2f} and {guest.tip:.2f}, {contact}, fax {guest.fax!r}"


@asynccontextmanager
async def open_data(actions):
    await restore_if_lost()
    os.environ["RAFTHTTP_RUN_TASKS"] = "1" if "finish" in actions else "0"
    node = Node(Hotel, data_dir=DATA, timeout=TIMEOUT_SECONDS)
    greeted = []

    @node.task(concurrency=1)
    async def greet(guest: Guest) -> None:
        greeted.append(show(guest, guest.contact or f"tel:{guest.phone}"))

    async with serving(node):
        yield Opened(node, greeted)


class Opened(InProcess):
    def __init__(self, node, greeted):
        super().__init__(node)
        self.greeted = greeted

    async def activate(self):
        await run_command("release", "activate", "--force")

    async def wait_for_euros(self):
        async def has_euros():
            return (await self.node.read()).guests[0].price == Decimal("4.5")

        await eventually(has_euros, "version 2 is active")

    async def read(self):
        await self.wait_for_euros()
        return [show(guest, guest.contact) for guest in (await self.node.read()).guests]

    async def add(self):
        return await self.node.call(Hotel.add)

    async def finish(self):
        async def are_all_greeted():
            return len(self.greeted) >= len((await self.node.read()).guests)

        await eventually(are_all_greeted, "each task has run")
        return self.greeted
