"""A till whose orders each send a mail. Its release in euros needs a pause."""

import asyncio
import os
from decimal import Decimal
from pathlib import Path
from typing import Annotated

from serving import serve

from rafthttp import Node, StateMachine, Was, command

HAS_EUROS = False
"""Whether this is the second release."""

MAILS = Path("mails")
"""Each mail adds a line, with its order, its price in euros, and the id of the member."""
SLOW_SERVER = Path("slow-mail-server")
"""While this file exists, no task gets from its mail to its command."""


def to_euros(cents: int) -> Decimal:
    return Decimal(cents) / 100


Price = Annotated[Decimal, Was(int, convert=to_euros)] if HAS_EUROS else int


class Till(StateMachine):
    version = oldest = 2 if HAS_EUROS else 1
    prices: dict[int, Price]
    mailed: list[int]
    count: int

    @command
    def order(self, number: int, price: Price) -> int:
        self.prices[number] = price
        self.enqueue("mail", number, price)
        self.count += 1
        return self.count

    @command
    def note_mail(self, number: int) -> None:
        self.mailed.append(number)


node = Node(Till)

NUMBER_IS_UNCHANGED = {"version": 2} if HAS_EUROS else {}  # the previous release lacks the keyword


def send(number, euros):
    with MAILS.open("a") as file:
        file.write(f"{number} {euros:.2f} {os.environ['RAFTHTTP_ID']}\n")


@node.task(attempts=1, concurrency=100, **NUMBER_IS_UNCHANGED)
async def mail(number: int, price: Price) -> None:
    send(number, price if HAS_EUROS else to_euros(price))
    await asyncio.sleep(0.2)
    while await asyncio.to_thread(SLOW_SERVER.exists):  # noqa: ASYNC110 - a file has no event
        await asyncio.sleep(0.1)
    await node.call(Till.note_mail, number)


async def write(number):
    """Orders something for `number` euros and 25 cents. Returns the count of orders."""
    price = number + Decimal("0.25") if HAS_EUROS else 100 * number + 25
    return await node.call_once(f"order/{number}", Till.order, number, price)


serve(node, write)
