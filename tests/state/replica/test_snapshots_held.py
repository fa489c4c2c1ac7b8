"""During a hold, a snapshot keeps new fields for its own program, and fits the earlier one, too."""

import random
from dataclasses import dataclass, field
from typing import NamedTuple

import pytest
from pydantic import BaseModel

from harness.state.typed_members import Members
from harness.suite.sizes import some_quick
from rafthttp import StateMachine, command


def release(*, is_new, invoice_name="Invoice"):
    Invoice = dataclass(type(invoice_name, (), {"__annotations__": {"number": int}}))  # noqa: N806

    class Point(NamedTuple):
        x: int
        if is_new:
            y: int = 0

    @dataclass(slots=True)
    class Line:
        point: Point
        if is_new:
            invoices: list[Invoice] = field(default_factory=list)

    class Order(BaseModel):
        line: Line
        if is_new:
            note: str = ""

    class Shop(StateMachine):
        orders: list[Order]
        if is_new:
            version = 2
            oldest = 1
            count: int = 0
            last: Order | None = None

        @command
        def place(self, x: int) -> None:
            order = Order(line=Line(Point(x)))
            self.orders.append(order)
            if is_new and x % 3:
                self.count += 1
                self.last = order
                order.note = "n" * x
                order.line = Line(Point(x, self.count), [Invoice(self.count)])

    return Shop


@pytest.mark.parametrize("seed", some_quick(range(10), every=10))
def test_each_program_gets_the_values_that_it_would_have_without_a_restart(seed):
    rng = random.Random(seed)
    old = release(is_new=False)
    new = release(is_new=True)
    members = Members(old, new)
    for x in [*rng.choices(range(9), k=rng.randrange(80)), 1]:
        members.call(old.place, x)
    held = members.members[1]
    assert held.restarted().state.count == 0
    held.fsm.is_held = lambda: True
    state = held.restarted().state
    assert (state.orders, state.count) == (held.state.orders, held.state.count)
    assert state.last is state.orders[-1]
    assert held.restarted(old).state.orders == members.first.state.orders
    renamed = held.restarted(release(is_new=True, invoice_name="Bill")).state
    assert len(renamed.orders) == len(state.orders)
