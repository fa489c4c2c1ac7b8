"""A member with marks. Version 1 has amounts in cents, and version 2 converts them to euros.

Each invoice is stored in the state, and is the argument of a task that waits for a sender.
"""

from dataclasses import dataclass
from decimal import Decimal
from typing import Annotated

from serving import serve

from rafthttp import Node, Removed, Renamed, StateMachine, Was, command, migration

HAS_EUROS = False
"""Whether this process has version 2."""

IS_SENDER = False
"""Whether this process runs the tasks."""


def to_euros(cents):
    return Decimal(cents) / 100


@dataclass
class Invoice:
    if HAS_EUROS:
        customer: Annotated[str, Renamed("name")]
        amount: Annotated[Decimal, Was(int, convert=to_euros, version=2)]
        fax: Annotated[str, Removed(dropped=True)] = ""
    else:
        name: str
        amount: int
        fax: str = ""


class Billing(StateMachine):
    count: int
    numbers: dict[int, int]
    invoices: list[Invoice]
    sent: list[Invoice]

    @command
    def tally(self, number: int) -> int:
        self.count += 1
        return self.numbers.setdefault(number, self.count)

    @command
    def bill(self, invoice: Invoice) -> None:
        self.invoices.append(invoice)
        self.enqueue("send", invoice)

    @command
    def record(self, invoice: Invoice) -> None:
        self.sent.append(invoice)

    if HAS_EUROS:
        version = 2

        @migration(version=2)
        def normalize_customers(self) -> None:
            for invoice in self.invoices:
                invoice.customer = invoice.customer.lower()


node = Node(Billing, timeout=60)

if IS_SENDER:

    @node.task(concurrency=1)
    async def send(invoice: Invoice):
        await node.call_once(f"record/{invoice.customer}", Billing.record, invoice)


async def write(number):
    return {"numbers": await node.call_once(f"tally/{number}", Billing.tally, number)}


async def bill(customer, cents=None, euros=None, fax=""):
    amount = Decimal(euros) if HAS_EUROS else cents
    await node.call_once(f"bill/{customer}", Billing.bill, Invoice(customer, amount, fax))


async def show(field):
    return [repr(invoice) for invoice in getattr(await node.read(), field)]


serve(node, write, bill, show)
