"""Keeping a class defines no subclass of it, and runs none of its code."""

import gc

import msgspec
import pytest

from harness.state.typed_members import Members
from harness.suite.sizes import some_quick
from rafthttp import StateMachine, command


@pytest.mark.parametrize(
    "options", some_quick([{}, {"frozen": True}, {"gc": False}, {"dict": True}], every=4)
)
@pytest.mark.parametrize("format_number", [1, 2])
def test_keeping_a_struct_defines_no_subclass_and_calls_no_hook(options, format_number):
    defined, checked = [], []

    class Event(msgspec.Struct, **options):
        def __init_subclass__(cls):
            defined.append(cls)

        def __copy__(self):
            raise AssertionError

    class Payment(Event):
        cents: int
        notes: list[str] = msgspec.field(default_factory=list)

        def __post_init__(self):
            checked.append(self.cents)

    class Ledger(StateMachine):
        payments: list[Payment]

        @command
        def add(self, payment: Payment) -> None:
            self.payments.append(payment)

    members, payments = Members(Ledger, format_number=format_number), list(map(Payment, range(20)))
    checked.clear()
    for payment in payments:
        members.call(Ledger.add, payment)
    restored = members.first.restarted().state.payments
    gc.collect()
    assert restored == payments
    assert restored[0].notes is not restored[1].notes
    assert (defined, Payment.__subclasses__()) == ([Payment], [])
    assert format_number == 1 or not checked  # format 1 is read by msgspec's decoder
