"""The switches in other people's classes go when no copy needs them, and no value changes."""

import dataclasses
import functools
import gc
from decimal import Decimal
from typing import Annotated, NamedTuple
from weakref import WeakKeyDictionary

import pytest
from pydantic import BaseModel, RootModel, TypeAdapter

from harness.state.typed_members import Members
from rafthttp import StateMachine, Was, command
from rafthttp.legacy.imitation import patches
from rafthttp.legacy.imitation.patches import hold_patches, patch, release_patches
from rafthttp.state.builtin.versions import AGES_SINCE

pytestmark = pytest.mark.slow

EARLIER = "5 EUR EUR EUR"
LATER = "Decimal('5') USD USD USD"


@pytest.fixture(autouse=True)
def own_patches(monkeypatch):
    """Keep the holds of copies that other tests have left from keeping the patches of this one."""
    gc.collect()
    gc.disable()  # or it could free one of those meanwhile
    with monkeypatch.context() as context:
        context.setattr(patches, "_holders", set())
        context.setattr(patches, "_patched_names", WeakKeyDictionary())
        yield
        gc.collect()
    gc.enable()


def declare(number):
    price_type = int if number == 1 else Annotated[Decimal, Was(int)]
    unit_type = str if number == 1 else Annotated[str, Was(str, default="EUR")]
    default = "EUR" if number == 1 else "USD"

    class Order(BaseModel):
        price: price_type

    @dataclasses.dataclass
    class Label:
        unit: unit_type = default

    @dataclasses.dataclass(init=False)
    class Heir(Label):
        pass

    class Row(NamedTuple):
        unit: unit_type = default

    adapter = TypeAdapter(list[Order])

    def build():
        (order,) = adapter.validate_python([{"price": 5}])
        assert repr(order) == repr(Order(price=5))
        return f"{order.price!r} {Label().unit} {Heir().unit} {Row().unit}"

    class Shop(StateMachine):
        version = number
        parts: list[tuple[Order, Label, Heir, Row]]

        @command
        def describe(self) -> str:
            return build()

        @staticmethod
        def build() -> str:
            return build()

    return Shop, [Order, Label, Heir, Row, BaseModel, RootModel, TypeAdapter]


def attributes_of(classes):
    """Return the functions, validators and serializers. Python caches other things in a class."""
    return {
        (kind, name): value
        for kind in classes
        for name, value in vars(kind).items()
        if hasattr(type(value), "__get__") or name.endswith(("validator__", "serializer__"))
    }


def first_release():
    return Members(declare(1)[0], library_version=AGES_SINCE - 1)


def deploy(shop):
    members = first_release()
    members.deploy(shop)
    return members


def describe(members):
    """Apply a call that a member with the first release has written."""
    writer = first_release().first
    return members.apply_call_of(writer, type(writer.state).describe)


@pytest.mark.wide
def test_the_activation_restores_all_classes_although_the_earlier_rules_are_kept():
    shop, classes = declare(2)
    before = attributes_of(classes)
    members = deploy(shop)
    earlier_rules = members.first.fsm.rules

    assert describe(members) == EARLIER
    assert attributes_of(classes) != before
    members.activate()

    assert members.first.fsm.rules is not earlier_rules
    assert attributes_of(classes) == before
    assert describe(members) == LATER


def test_a_copy_that_is_freed_before_the_activation_restores_them():
    shop, classes = declare(2)
    before = attributes_of(classes)
    members = deploy(shop)
    assert attributes_of(classes) != before

    del members
    gc.collect()

    assert attributes_of(classes) == before


@pytest.mark.wide
def test_the_switches_stay_for_another_cluster_in_the_process():
    shop, classes = declare(2)
    before = attributes_of(classes)
    one = deploy(shop)
    other = deploy(shop)

    one.activate()
    assert (describe(one), describe(other)) == (LATER, EARLIER)
    other.activate()

    assert attributes_of(classes) == before


@pytest.mark.wide
def test_a_replay_gets_the_switches_again():
    shop, classes = declare(2)
    before = attributes_of(classes)
    members = deploy(shop)
    describe(members)
    members.activate()

    fsm = first_release().first.restarted(shop).fsm
    _, call, activation = members.log
    assert fsm.result(fsm.method(shop.describe), fsm.apply(call)) == EARLIER
    fsm.apply(activation)
    assert attributes_of(classes) == before


@pytest.mark.wide
def test_rules_that_were_replaced_still_build_the_earlier_values():
    shop, classes = declare(2)
    before = attributes_of(classes)
    members = deploy(shop)
    fsm = members.first.fsm
    build = fsm.rules.of[""].checked(fsm.method(shop.describe), shop.build)
    members.activate()

    assert build() == EARLIER
    assert attributes_of(classes) == before


@pytest.mark.wide
def test_the_patch_of_another_library_on_top_of_ours_stays():
    shop, (_, label, *_) = declare(2)
    members = deploy(shop)
    ours = label.__init__
    theirs = functools.wraps(ours)(lambda *args, **kwargs: ours(*args, **kwargs))
    label.__init__ = theirs

    members.activate()
    assert label.__init__ is theirs
    assert describe(members) == LATER

    again = deploy(shop)
    assert describe(again) == EARLIER
    again.activate()
    assert label.__init__ is theirs


def test_an_attribute_is_patched_once_and_an_added_one_is_deleted():
    class Plain:
        pass

    holder = hold_patches()
    patch(Plain, "name", lambda _: lambda: "first")
    patch(Plain, "name", lambda _: lambda: "second")
    assert Plain.name() == "first"
    release_patches(holder)

    assert "name" not in vars(Plain)
