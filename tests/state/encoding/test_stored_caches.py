"""What a stored object has cached ends with its command or query."""

import copy
import functools
from dataclasses import dataclass, field

import attrs
import msgspec
import pytest
from django.utils import functional
from pydantic import BaseModel, computed_field

from harness.state.typed_members import Members
from rafthttp import StateMachine, command, query
from rafthttp.state.builtin.versions import BRIEF_CACHES_SINCE

computations = []


def add_up(cart):
    computations.append(len(cart.prices))
    return sum(cart.prices)


@dataclass
class Plain:
    prices: list[int] = field(default_factory=list)
    total = functools.cached_property(add_up)


@dataclass
class Inherited(Plain):
    pass


@dataclass
class OfDjango:
    prices: list[int] = field(default_factory=list)
    total = functional.cached_property(add_up)


class Model(BaseModel):
    prices: list[int] = []

    @computed_field
    @functools.cached_property
    def total(self) -> int:
        return add_up(self)


class Struct(msgspec.Struct, dict=True):
    prices: list[int] = []
    total = functools.cached_property(add_up)


@attrs.frozen
class Slotted:
    prices: list[int] = attrs.Factory(list)
    total = functools.cached_property(add_up)


@attrs.frozen
class SlottedChild(Slotted):
    pass


@attrs.define
class MutableSlotted:
    prices: list[int] = attrs.Factory(list)
    total = functools.cached_property(add_up)


@dataclass(eq=False)
class Memoized:
    prices: list[int] = field(default_factory=list)
    total = property(functools.lru_cache(add_up))


PROPERTIES = [Plain, Inherited, OfDjango, Model, Struct, Slotted, SlottedChild]
ASSIGNABLE = [Plain, Inherited, OfDjango, Model, Struct, MutableSlotted]


def shop_of(kind):
    class Shop(StateMachine):
        cart: kind = kind()

        @command
        def add(self, price: int) -> None:
            self.cart.prices.append(price)

        @command
        def pay(self) -> int:
            return max(self.cart.total, self.cart.total)

        @command
        def assign(self, total: int) -> None:
            self.cart.total = total

        @command
        def add_to_a_copy(self, price: int) -> None:
            if self.cart.total < 100:
                self.cart = copy.copy(self.cart)
                self.cart.prices.append(price)

        @query
        def show(self) -> int:
            return max(self.cart.total, self.cart.total)

    return Shop


def read_between_additions(members, shop, read):
    members.call(shop.add, 5)
    assert members.call(read) == 5
    members.call(shop.add, 95)


@pytest.mark.parametrize("kind", [*PROPERTIES, Memoized])
@pytest.mark.parametrize("read", ["show", "pay"])
def test_a_later_call_computes_the_value_again_and_only_once(kind, read):
    shop = shop_of(kind)
    members = Members(shop)
    read_between_additions(members, shop, getattr(shop, read))
    computations.clear()
    assert members.call(shop.show) == 100
    assert members.call(shop.pay) == 100
    assert computations == [2, 2]


@pytest.mark.parametrize("kind", [*PROPERTIES, Memoized])
def test_a_unit_test_has_the_same_rule(kind):
    shop = shop_of(kind)()
    shop.add(5)
    assert (shop.show(), shop.pay()) == (5, 5)
    shop.add(95)
    assert (shop.show(), shop.pay()) == (100, 100)


@pytest.mark.parametrize("kind", PROPERTIES)
def test_an_object_outside_the_state_keeps_its_value(kind):
    shop_of(kind)()
    cart = kind(prices=[5])
    assert cart.total == 5
    cart.prices.append(95)
    assert cart.total == 5


@pytest.mark.parametrize("kind", [Plain, Slotted])
def test_a_command_may_delete_a_value_that_it_has_computed(kind):
    class Shop(shop_of(kind)):
        @command
        def change(self) -> int:
            before = self.cart.total
            object.__delattr__(self.cart, "total")
            return before

    assert Members(Shop).call(Shop.change) == 0


@pytest.mark.parametrize("kind", PROPERTIES)
def test_a_query_leaves_no_value_under_the_earlier_version_either(kind):
    shop = shop_of(kind)
    members = Members(shop, shop, library_version=BRIEF_CACHES_SINCE - 1)
    read_between_additions(members, shop, shop.show)
    assert members.call(shop.pay) == 100


@pytest.mark.parametrize("kind", [*PROPERTIES, Memoized])
def test_the_value_of_a_command_stays_until_the_activation_even_in_a_replay(kind):
    shop = shop_of(kind)
    members = Members(shop, library_version=BRIEF_CACHES_SINCE - 1)
    read_between_additions(members, shop, shop.pay)
    assert members.call(shop.pay) == 5
    members.activate()
    assert members.call(shop.show) == 100
    assert members.call(shop.pay) == 100
    history, replayed = members.first.fsm.history, members.replayed().fsm.history
    assert (replayed.checksum, replayed.results) == (history.checksum, history.results)


@pytest.mark.parametrize("kind", ASSIGNABLE)
def test_an_assignment_raises_in_a_command_and_works_outside(kind):
    shop = shop_of(kind)
    members = Members(shop)
    members.call(shop.add, 100)
    with pytest.raises(AttributeError, match=rf"{kind.__name__}\.total is a cached property"):
        members.call(shop.assign, 5)
    assert members.call(shop.pay) == 100

    cart = kind()
    cart.total = 5
    assert cart.total == 5
    del cart.total
    assert cart.total == 0


@pytest.mark.parametrize("kind", [Model, MutableSlotted])
def test_a_command_may_assign_to_a_field_beside_a_cached_property(kind):
    class Shop(shop_of(kind)):
        @command
        def replace(self, prices: list[int]) -> int:
            self.cart.prices = prices
            return self.cart.total

    assert Members(Shop).call(Shop.replace, [5, 95]) == 5 + 95


@pytest.mark.parametrize("kind", [Plain, Model, MutableSlotted])
def test_an_assignment_of_the_earlier_version_replays_as_it_ran(kind):
    shop = shop_of(kind)
    members = Members(shop, library_version=BRIEF_CACHES_SINCE - 1)
    members.call(shop.assign, 5)
    assert members.call(shop.show) == 5
    assert members.call(shop.pay) == 5
    members.activate()
    with pytest.raises(AttributeError, match="cached property"):
        members.call(shop.assign, 5)
    history, replayed = members.first.fsm.history, members.replayed().fsm.history
    assert (replayed.checksum, replayed.results) == (history.checksum, history.results)


@pytest.mark.parametrize("kind", [Plain, OfDjango, Model, Slotted])
def test_a_copy_of_an_object_does_not_keep_the_value_of_the_original(kind):
    shop = shop_of(kind)
    members = Members(shop)
    members.call(shop.add, 5)
    members.call(shop.add_to_a_copy, 95)
    members.members.append(members.first.restarted())
    assert members.call(shop.pay) == 100


def test_a_property_that_cannot_be_watched_is_refused():
    class cached_property:  # noqa: N801 - the name by which it is known
        def __get__(self, holder, owner=None):
            return self

        def __init_subclass__(cls):
            raise TypeError("a compiled class may allow no subclass")

    @dataclass
    class Cart:
        total = cached_property()

    with pytest.raises(TypeError, match=r"Cart\.total .* use functools\.cached_property"):
        shop_of(Cart)()
