"""A release that never became active leaves no trace in a snapshot."""

import io
from collections import defaultdict
from dataclasses import dataclass, make_dataclass
from enum import Enum

import pytest
from pydantic import BaseModel, create_model

from harness.state.portraits import assert_same
from harness.state.typed_members import Member, Members
from harness.state.value_releases import ITEM_CLASSES, activation_under
from harness.suite.sizes import some_quick
from rafthttp import ReplicaFailedError, StateMachine, command
from rafthttp.state.replica.capture import capture
from rafthttp.state.replica.whole_state import WholeState
from rafthttp.state.values import fields
from rafthttp.state.values.fields import FieldWriter


def shop(kind, make=None):
    class Shop(StateMachine):
        items: list[kind]

        @command
        def add(self, count: int) -> None:
            self.items += [make(n) if make else kind(name=f"n{n}") for n in range(count)]

    return Shop


def under_version_5(*machines):
    members = Members(machines[0])
    members.log, members.members = [], [Member(one) for one in machines]
    members.apply(activation_under(5, members.first))
    return members


def cluster(version, *machines):
    if version == 5:
        return under_version_5(*machines)
    return Members(*machines, format_number=1 if version == 1 else 2)


@dataclass
class Voucher:
    cents: int


class First(StateMachine):
    orders: list[str]

    @command
    def order(self, name: str) -> None:
        self.orders.append(name)


class Canary(First):
    credit: int = 1000
    voucher: Voucher = Voucher(5)


class Counting(Canary):
    version = 2
    oldest = 1

    @command
    def order(self, name: str) -> None:
        self.orders.append(name)
        self.credit += 1


class Corrected(First):
    credit: int = 10
    voucher: str = "none"


@pytest.mark.slow
@pytest.mark.parametrize(("version", "canary"), [(1, Canary), (5, Canary), (6, Counting)])
def test_the_old_program_and_a_successor_get_nothing_of_a_new_field(version, canary):
    members = cluster(version, First, canary)
    members.call(First.order, "a")
    member = members.members[1]
    assert b"credit" not in member.snapshot().getvalue()
    assert vars(member.restarted(First).state) == {"orders": ["a"]}
    successor = member.restarted(Corrected)
    assert vars(successor.state) == {"orders": ["a"], "credit": 10, "voucher": "none"}
    whole = WholeState.of(member.fsm)
    assert (whole.failure, whole.restored_checksum) == (None, whole.checksum)


@pytest.mark.parametrize("count", some_quick([2, 20], every=2))
@pytest.mark.parametrize("library", ITEM_CLASSES)
def test_the_old_program_and_a_successor_get_nothing_of_a_new_attribute(library, count):
    old, canary, successor = (ITEM_CLASSES[library](**x) for x in ({}, {"fee": 9}, {"fee": "no"}))
    members = Members(shop(old), shop(canary, lambda n: canary(name=f"n{n}", fee=n + 8)))
    members.call(type(members.first.state).add, count)
    member = members.members[1]
    assert b"fee" not in member.snapshot().getvalue()
    for kind in (old, successor):
        expected = [kind(name=f"n{n}") for n in range(count)]
        assert_same(member.restarted(shop(kind)).state.items, expected)


@pytest.mark.slow
@pytest.mark.parametrize("version", [1, 5])
def test_no_snapshot_drops_a_value_that_an_activation_of_an_earlier_version_would_keep(version):
    members = cluster(version, First, Counting)
    members.call(First.order, "a")
    with pytest.raises(TypeError, match="the field credit of Counting can only be stored once"):
        members.members[1].snapshot()
    old, new = ITEM_CLASSES["dataclass"](), ITEM_CLASSES["dataclass"](fee=0)
    members = cluster(version, shop(old), shop(new, lambda n: new("a", fee=n)))
    members.call(type(members.first.state).add, 1)
    assert b"fee" not in members.members[1].snapshot().getvalue()
    members.call(type(members.first.state).add, 2)
    with pytest.raises(TypeError, match=r"items of Shop: \w+\.fee can only be stored once"):
        members.members[1].snapshot()


def snapshot_with_all_fields(member):
    """Return a snapshot as release 0.3 writes it."""
    taken, file = member.fsm.snapshot(), io.BytesIO()
    rules = member.fsm.rules.of[""]
    names = sorted(vars(member.state), key=lambda name: name not in rules.fields)
    member.state.credit += 3
    captured = capture(member.state, rules.table, names, FieldWriter(rules.compared), {})
    taken._captured[-1] = (0, "", captured)
    taken.persist(file)
    file.seek(0)
    return file


@pytest.mark.slow
def test_new_fields_in_a_snapshot_of_0_3_stay_if_an_activation_of_0_3_follows():
    members = under_version_5(First, Canary)
    restored = Member(Canary)
    restored.fsm.restore(snapshot_with_all_fields(members.members[1]))
    members.members = [restored]
    members.apply(activation_under(5, restored))
    assert restored.restarted().state.credit == 1003


@pytest.mark.slow
def test_a_successor_opens_a_snapshot_of_0_3_with_a_class_of_the_withdrawn_release():
    members = under_version_5(First, Canary)
    members.call(First.order, "a")
    restored = Member(Corrected)
    restored.fsm.restore(snapshot_with_all_fields(members.members[1]))
    members.members = [restored]
    members.apply(restored.fsm.activation())
    assert vars(restored.state) == {"orders": ["a"], "credit": 10, "voucher": "none"}


Size = Enum("Size", {"S": "s"})
MoreSizes = Enum("Size", {"S": "s", "XL": "xl"})


@pytest.mark.parametrize("count", [1, 20])
@pytest.mark.parametrize(
    ("kind", "make", "text"),
    [
        (Size | Voucher, Voucher, "the class Voucher"),
        (Size | Voucher, lambda _: defaultdict(Voucher), "the class Voucher"),
        (MoreSizes, lambda _: MoreSizes.XL, "Size.XL"),
    ],
)
def test_a_snapshot_is_refused_if_an_old_command_has_stored_a_new_class(kind, make, text, count):
    members = Members(shop(Size, lambda _: Size.S), shop(kind, make))
    members.call(type(members.first.state).add, count)
    with pytest.raises(TypeError, match=f"the field items of Shop: {text} can only be stored"):
        members.members[1].snapshot()


def test_a_snapshot_is_refused_if_keys_differ_only_in_a_new_attribute(monkeypatch):
    monkeypatch.setattr(fields, "_ITEMS_MAX", 1)
    old, new = ITEM_CLASSES["struct"](), ITEM_CLASSES["struct"](fee=0)
    member = Members(shop(old), shop(new)).members[1]
    member.state.items = {new("a", 1): 1, new("a", 2): 2}
    with pytest.raises(TypeError, match="two keys of a dictionary are equal"):
        member.snapshot()


class Open(BaseModel, extra="allow"):
    name: str


@pytest.mark.slow
def test_an_extra_field_that_a_release_declares_keeps_its_value():
    declared = create_model("Open", __base__=Open, note=(str, ""))
    members = Members(shop(Open, lambda n: Open(name="a", note=f"note {n}")))
    members.call(type(members.first.state).add, 20)
    canary = members.first.restarted(shop(declared))
    assert_same(canary.restarted(shop(Open)).state.items, members.first.state.items)
    members.members = [canary, canary.restarted()]
    members.apply(canary.fsm.activation())
    for member in members.members:
        assert [one.note for one in member.state.items] == [f"note {n}" for n in range(20)]


@pytest.mark.parametrize("count", [1, 20])
def test_a_release_is_refused_if_it_declares_an_attribute_that_stored_objects_have(count):
    members = Members(shop(Voucher, Voucher))
    members.call(type(members.first.state).add, count)
    for one in members.first.state.items:
        one.note = "paid"
    declared = make_dataclass("Voucher", [("cents", int), ("note", str, "")])
    with pytest.raises(ReplicaFailedError, match=r"declares Voucher\.note, which stored objects"):
        members.first.restarted(shop(declared))
