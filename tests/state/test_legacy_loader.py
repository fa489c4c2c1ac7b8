"""A worker's copy loads the code for old data where it meets them, and stops if that fails."""

import sys
from decimal import Decimal
from typing import Annotated

import pytest

from harness.state.converted_shops import shop_of, to_euros
from harness.state.format1_writer import encode_call
from harness.state.typed_members import Member, Members
from rafthttp import ReplicaFailedError, StateMachine, Was, command
from rafthttp.state.builtin.versions import AGES_SINCE


class Counter(StateMachine):
    count: int = 0

    @command
    def add(self, amount: int) -> None:
        self.count += amount


@pytest.mark.parametrize("occasion", ["activation", "call", "snapshot"])
def test_a_copy_stops_if_an_installation_has_taken_format_1_away(occasion, monkeypatch):
    old = Members(Counter, format_number=1)
    _, call = encode_call(old.first.fsm, Counter.add, (1,), {})
    snapshot = old.first.snapshot()
    meet_format_1 = {
        "activation": old.replayed,
        "call": lambda: Members(Counter).apply(call),
        "snapshot": lambda: Member(Counter).fsm.restore(snapshot),
    }[occasion]
    for name in ("rules", "fields"):
        monkeypatch.setitem(sys.modules, f"rafthttp.legacy.format1.{name}", None)
    with pytest.raises(ReplicaFailedError, match="restart the process"):
        meet_format_1()


def test_only_a_log_from_before_the_ages_needs_the_imitation_of_an_earlier_release(monkeypatch):
    monkeypatch.setitem(sys.modules, "rafthttp.legacy.imitation.constructors", None)
    marked = shop_of(Annotated[Decimal, Was(int, convert=to_euros)], 2)
    earlier = Members(shop_of(int), library_version=AGES_SINCE - 1)
    today = Members(shop_of(int))

    today.deploy(marked)
    today.activate()
    earlier.deploy(shop_of(int, 2))
    with pytest.raises(ReplicaFailedError, match="restart the process"):
        earlier.deploy(marked)
