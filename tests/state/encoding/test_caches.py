"""What is stored in a state machine outside a command fails no command, and is never stale."""

import functools
from collections import Counter

import pytest
from django.utils import functional
from werkzeug import utils

from harness.state.typed_members import Members
from harness.suite.sizes import some_quick
from rafthttp import StateMachine, command, query


class Lazy:
    def __init__(self, function):
        self.function = function

    def __get__(self, instance, owner=None):
        if instance is None:
            return self
        return vars(instance).setdefault(self.function.__name__, self.function(instance))


def memo(function):
    def get(self):
        if not hasattr(self, "_memo"):
            self._memo = function(self)
        return self._memo

    return property(get)


CACHES = [functools.cached_property, functional.cached_property, utils.cached_property, Lazy, memo]


@pytest.mark.parametrize("is_inherited", some_quick([False, True], every=2))
@pytest.mark.parametrize("cached", CACHES)
def test_a_cached_property_is_always_current(cached, is_inherited):
    class Sums(*(() if is_inherited else (StateMachine,))):
        @cached
        def total(self):
            return sum(self.prices)

    class Shop(Sums, StateMachine):
        prices: list[int]

        @command
        def add(self, price: int) -> list[int]:
            before = self.total
            self.prices.append(price)
            return [before, self.total]

    members, plain = Members(Shop, Shop), Shop()
    state, empty = members.first.state, members.first.snapshot()
    assert state.total == plain.total == 0
    assert members.call(Shop.add, 3) == plain.add(3) == [0, 3]
    assert state.total == plain.total == 3
    members.first.fsm.restore(empty)
    assert state.total == 0
    assert vars(state) == {"prices": []}


WRITES = [
    (Counter, lambda seen: seen.update(["ann"])),
    (lambda: {"ann": 1}, lambda seen: seen.update(ann=2)),
    (list, lambda seen: seen.append("ann")),
    (lambda: {"ann"}, lambda seen: seen.clear()),
]


@pytest.mark.parametrize(("make", "write"), some_quick(WRITES, every=3))
@pytest.mark.parametrize("cached", CACHES)
def test_a_write_into_a_cached_property_is_refused_by_name(cached, make, write):
    class Visits(StateMachine):
        names: list[str]

        @cached
        def seen(self):
            return make()

        @cached
        def visitors(self):
            return self.names

        @command
        def visit(self, name: str) -> int:
            self.visitors.append(name)
            return len(self.seen)

        @command
        def count(self) -> None:
            write(self.seen)
            assert all(self.seen == make() for _ in range(100))

    members = Members(Visits)
    write(members.first.state.seen)
    for _ in range(2):
        assert members.call(Visits.visit, "ann") == len(make())
        with pytest.raises(AttributeError, match="seen of Visits is computed at each read"):
            members.call(Visits.count)
    assert vars(members.first.state) == {"names": ["ann", "ann"]}


def test_a_command_may_empty_a_cache_but_not_set_it_and_a_property_keeps_its_setter():
    class Base(StateMachine):
        cents: int

        @functools.cached_property
        def double(self):
            return 2 * self.cents

        @property
        def euros(self):
            return self.cents // 100

    class Till(Base):
        @Base.euros.setter
        def euros(self, value):
            self.cents = 100 * value

        @command
        def put(self, euros: int) -> int:
            self.euros = euros
            del self.double
            return self.double + self.euros

    till = Till()
    assert till.put(2) == 402
    with pytest.raises(AttributeError, match="double of Till is computed at each read"):
        till.double = 1


def test_an_attribute_from_outside_a_command_is_removed_and_named(caplog):
    class Shop(StateMachine):
        prices: list[int]

        @query
        def total(self) -> int:
            if not hasattr(self, "_total"):
                self._total = sum(self.prices)
            return self._total

        @command
        def add(self, price: int) -> bool:
            self.prices.append(price)
            return hasattr(self, "note")

    members = Members(Shop, Shop)
    for count in range(2):
        members.first.state.note = "of one copy"
        assert members.call(Shop.total) == 3 * count
        assert members.call(Shop.add, 3) is False
    assert caplog.text.count("note is no field of Shop, and was set outside a command") == 1
    assert caplog.text.count("_total is no field of Shop") == 1


@pytest.mark.parametrize("wrap", [lambda function: function, query])
def test_the_cache_of_a_method_is_emptied_by_each_command_and_restore(wrap):
    class Shop(StateMachine):
        prices: list[int]

        @wrap
        @functools.cache  # noqa: B019 - the subject of the test
        def total(self) -> int:
            return sum(self.prices)

        @command
        def add(self, price: int) -> None:
            self.prices.append(price + self.total())

    members = Members(Shop)
    state, empty = members.first.state, members.first.snapshot()
    for total in (1, 3):
        members.call(Shop.add, 1)
        assert state.total() == total
    members.first.fsm.restore(empty)
    assert state.total() == 0
