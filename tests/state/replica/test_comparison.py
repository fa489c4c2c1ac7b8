"""The comparison of whole copies finds a difference anywhere, in entries of a bounded size."""

import copy
import random
import sys
import threading
import weakref
from collections import OrderedDict, deque
from dataclasses import dataclass, field
from datetime import datetime
from itertools import count
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace
from pydantic import BaseModel
from sortedcontainers import SortedDict

from harness.state.typed_members import Members, whole_checksum
from harness.suite.sizes import some_quick
from harness.waiting import until
from rafthttp import StateMachine, command
from rafthttp.features.cluster_state import ClusterState
from rafthttp.state.replica import comparison
from rafthttp.state.replica.comparison import StateDivider, checksum_of
from rafthttp.state.values import checksums


@dataclass(eq=False)
class Item:
    count: int = 0
    parts: list[Any] = field(default_factory=list)


GUEST = Item(7)


class Store(StateMachine):
    content: Any = None
    items: list[Item]

    @command
    def add_guest(self) -> list[Item]:
        self.items.append(GUEST)
        return [GUEST, self.items[0]]


@pytest.fixture(autouse=True)
def small_parts(monkeypatch):
    monkeypatch.setattr(comparison, "WORK_MAX", 200)


def sweep(members, between=lambda: None):
    """Compare all copies. Return whether they are equal, and the number of entries."""
    before, parts = len(members.log), StateDivider(members.first.fsm.rules)
    while found := parts.next_parts(members.first.fsm.rules):
        members.call(ClusterState.compare, found)
        between()
    return len({one.fsm.history.checksum for one in members.members}) == 1, len(
        members.log
    ) - before


@pytest.mark.parametrize("length", [300, 10_000])
@pytest.mark.parametrize("letter", ["x", b"x"])
def test_a_sweep_keeps_no_text_alive(letter, length):
    member = Members(Store).first
    pages = [letter * length for _ in range(30)]
    member.state.content = dict(enumerate(pages))
    before = list(map(sys.getrefcount, pages))
    divider = StateDivider(member.fsm.rules)
    while divider.next_parts(member.fsm.rules):
        assert list(map(sys.getrefcount, pages)) == before


def tree(rng, leaves, depth=3):
    if not depth or rng.random() < 0.2:
        leaves.append(Item(rng.randrange(9)))
        return leaves[-1]
    parts = [tree(rng, leaves, depth - 1) for _ in range(rng.choice((1, 3, 12 * depth - 8)))]
    make = rng.choice((list, tuple, deque, dict, OrderedDict, Item))
    return (
        Item(0, parts)
        if make is Item
        else make(enumerate(parts))
        if issubclass(make, dict)
        else make(parts)
    )


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(30))
def test_a_difference_is_found_wherever_it_is(seed):
    members, leaves = Members(Store, Store), []
    for member in members.members:
        leaves.clear()
        member.state.content = tree(random.Random(seed), leaves)
        member.fsm.history.next_sample_ns = 1 << 63  # only the sweep can find it
    assert sweep(members)[0]
    random.Random(seed).choice(leaves).count += 1
    assert not sweep(members)[0]


@pytest.mark.parametrize(
    ("one", "other"),
    some_quick(
        [
            (5, 5.0),
            (1, True),
            ([1], (1,)),
            ({"a": 1, "b": 2}, {"b": 2, "a": 1}),
            (deque(maxlen=1), deque()),
        ],
        every=4,
    ),
)
def test_values_that_are_equal_but_behave_differently_differ(one, other):
    members = Members(Store, Store)
    for member, value in zip(members.members, (one, other), strict=True):
        member.state.content = {"key": value, **dict.fromkeys(range(100))}
    assert not sweep(members)[0]


@pytest.mark.slow
def test_the_key_of_a_value_that_is_divided_is_compared():
    members = Members(Store, Store)
    for member, key in zip(members.members, "ab", strict=True):
        member.state.content = {key: list(range(100)), **dict.fromkeys(range(100))}
    assert not sweep(members)[0]


@pytest.mark.slow
def test_deletions_meanwhile_hide_no_item():
    members = Members(Store, Store)
    for member in members.members:
        member.state.content = list(range(1000))
    members.first.state.content[500] = -1

    def delete():
        for member in members.members:
            del member.state.content[:5]

    assert not sweep(members, delete)[0]


@pytest.mark.slow
def test_a_constant_of_the_program_is_no_difference_after_a_restore():
    members = Members(Store)
    members.call(Store.add_guest)
    members.members.append(members.first.restarted())
    _, entry = members.first.fsm.encode(Store.add_guest, (), {})
    for member in members.members:
        member.fsm.apply(type(members.log[0])(3, 1, members.log[0].type, entry, b"", 1 << 62))
    members.log.append(members.log[-1])
    assert [len(set(one.state.items)) for one in members.members] == [1, 2]
    assert sweep(members)[0]


def tenants(size):
    return {tenant: {key: Item(key) for key in range(size // 4)} for tenant in range(4)}


def with_one_large_table(size):
    table = list(range(size))
    return [Item(0, table) for _ in range(size)]


def with_parents(size):
    root = Item()
    root.parts += [Item(0, [root]) for _ in range(size)]
    return root


def with_customers(size):
    customers = [Item(number) for number in range(10)]
    orders = {key: Item(key, [customers[key % 10]]) for key in range(size)}
    for order in orders.values():
        order.parts[0].parts.append(order)
    return customers, orders


def with_price_lists(size):
    lists = [tuple(Item(price) for price in range(size // 10)) for _ in range(5)]
    return {key: Item(key, [lists[key % 5]]) for key in range(size // 2)}


def linked(size):
    items = {key: Item(key) for key in range(size)}
    for key, item in items.items():
        item.parts += [items.get(key - 1), items.get(key + 1)]
    return items


def chain(size):
    return linked(size)[0]


def graph(size, seed=0):
    rng, items = random.Random(seed), [Item(key) for key in range(size)]
    for at, item in enumerate(items[1:], 1):
        rng.choice(items[:at]).parts.append(item)
    for item in items:
        item.parts.append(rng.choice(items))
    return items[0]


def doubling(size):
    value = []
    for _ in range(size // 20):
        value = [value, value]
    return value


def long_text(size):
    return ["x" * 500 * size, bytearray(500 * size)] * 50


SHAPES = [tenants, with_one_large_table, with_parents, with_customers, with_price_lists]
SHAPES += [linked, chain, graph, doubling, long_text]


@pytest.fixture
def readers(monkeypatch):
    """Collect the readers, of which each plans or applies one entry."""
    made, reader = [], comparison._PartReader
    monkeypatch.setattr(
        comparison, "_PartReader", lambda *given: made.append(reader(*given)) or made[-1]
    )
    return made


@pytest.mark.slow
@pytest.mark.parametrize("make", SHAPES)
def test_each_entry_is_bounded_and_the_work_grows_as_the_state_does(make, readers, monkeypatch):
    monkeypatch.setattr(comparison, "WORK_MAX", 4000)

    def work(size):
        readers.clear()
        members = Members(Store)
        members.first.state.content = make(size)
        rules = members.first.fsm.rules
        plan = StateDivider(rules)
        while parts := plan.next_parts(rules):
            checksum_of(rules, parts)
            assert readers[-1].found == readers[-2].found[: len(readers[-1].found)]
            assert len(readers[-2].found) - len(readers[-1].found) <= 2  # a path without a part
        assert max(one.work for one in readers) < 4 * comparison.WORK_MAX
        return sum(one.work for one in readers)

    assert work(900) < 4.5 * work(300)


def test_an_entry_is_bounded_when_the_state_has_grown_since_it_was_planned(readers):
    members = Members(Store)
    members.first.state.content = [list(range(30)) for _ in range(1000)]
    rules = members.first.fsm.rules
    checksum_of(rules, [[0, 0, 1000, field] for field in (0, 1, 2)] * 50)
    assert comparison.WORK_MAX < readers[-1].work < 3 * comparison.WORK_MAX


@pytest.mark.parametrize("make", some_quick(SHAPES, every=4))
def test_the_whole_checksum_reads_each_object_once(make, monkeypatch):
    members, read, opened = Members(Store), [], checksums.opened
    members.first.state.content = make(600)
    monkeypatch.setattr(checksums, "opened", lambda *given: read.append(given[1]) or opened(*given))
    whole(members.first)
    assert len(read) == len(set(map(id, read)))


def whole(member):
    return [whole_checksum(rules) for rules in member.fsm.rules.of.values()]


def reachable(root):
    found = {root: None}
    waiting = [root]
    for item in waiting:
        new = [one for one in dict.fromkeys(item.parts) if one not in found]
        found.update(dict.fromkeys(new))
        waiting += new
    return waiting


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_graphs_are_equal_whatever_they_share_and_differ_by_one_scalar(seed):
    rng, members = random.Random(seed), Members(Store)
    members.call(Store.add_guest)
    live = members.first
    live.state.content = graph(rng.choice((3, 20, 60)), seed)
    members.members.append(restored := live.restarted())
    for member in members.members:
        member.fsm.history.next_sample_ns = 1 << 63  # only the sweep can find it
    items = reachable(restored.state.content)
    changed = rng.choice(items)
    twins = dict(zip(items, copy.deepcopy(items), strict=True))
    for item in rng.sample(items, 2):
        item.parts[-1] = twins[item.parts[-1]]  # the last part is not the only path to its object
    assert whole(live) == whole(restored)

    def change_both():
        for member in members.members:
            member.state.items.insert(0, Item(len(member.state.items) % 3))

    assert sweep(members, change_both)[0]
    changed.count = twins[changed].count = -1
    assert whole(live) != whole(restored)
    assert not sweep(members)[0]


@pytest.mark.parametrize(
    "make",
    some_quick(
        [
            lambda last: {(*range(100), last): 0},
            lambda last: "x" * 300_000 + str(last) + "x" * 999,
            lambda last: bytearray([last]) + bytes(300_000),
            lambda last: {key: [last * (key == 7), *range(40)] for key in range(100)},
        ],
        every=3,
    ),
)
def test_a_difference_is_found_in_large_keys_texts_and_items(make):
    members = Members(Store, Store)
    for last, member in enumerate(members.members):
        member.state.content = make(last)
        member.fsm.history.next_sample_ns = 1 << 63
    assert not sweep(members)[0]


@pytest.mark.slow
def test_a_difference_is_found_in_an_object_that_only_the_leader_shares():
    members = Members(Store, Store)
    for member, first in zip(members.members, (GUEST, Item(8)), strict=True):
        member.state.content = [first, *[GUEST] * 100]
        member.fsm.history.next_sample_ns = 1 << 63
    assert not sweep(members)[0]


class Review(BaseModel):
    at: datetime
    text: str = ""


class Reviews(StateMachine):
    reviews: list[Review]
    price: float
    extra: dict[str, Any]

    @command
    def review(self) -> None:
        self.reviews.append(Review(at=self.entry.time))
        self.price = 5

    @command
    def tag(self) -> None:
        self.extra["tags"] = ("a", "b")

    @command
    def charge(self) -> float:
        return self.price


@pytest.mark.slow
@pytest.mark.parametrize(("function", "is_equal"), [(Reviews.review, True), (Reviews.tag, False)])
def test_after_format_1_only_changed_values_count(function, is_equal):
    members = Members(Reviews, format_number=1)
    members.call(function)
    members.members.append(members.first.restarted())
    for _ in range(2):  # a later activation keeps it so
        members.apply(members.first.fsm.activation())
    _, entry = members.first.fsm.encode(Reviews.charge, (), {})
    members.log.append(replace(members.log[-1], index=len(members.log) + 1, data=entry))
    for member in members.members:
        member.fsm.apply(members.log[-1])
    assert sweep(members)[0] is is_equal


@pytest.mark.wide
@pytest.mark.parametrize("make", [dict, OrderedDict, SortedDict, lambda pairs: deque(dict(pairs))])
@pytest.mark.parametrize("key", [int, lambda number: (number,)])
def test_a_difference_is_found_at_both_ends_and_in_the_middle(make, key, monkeypatch):
    monkeypatch.setattr(comparison, "_WINDOW_MIN", 16)
    for changed in (None, 0, 49, 50, 99):
        members = Members(Store, Store)
        for member, place in zip(members.members, (None, changed), strict=True):
            numbers = [at + 0.5 * (at == place) for at in range(100)]
            member.state.content = make([(key(round(2 * one)), one) for one in numbers])
            member.fsm.history.next_sample_ns = 1 << 63
        assert sweep(members)[0] is (changed is None)


def test_a_large_dictionary_is_read_from_its_nearer_end():
    class Counted(dict):
        def __iter__(self):
            return (steps.append(key) or key for key in super().__iter__())

        def __reversed__(self):
            return (steps.append(key) or key for key in super().__reversed__())

    for window in (range(5, 10), range(990, 995)):
        steps = []
        assert comparison._slice(Counted.fromkeys(range(1000)), window) == list(window)
        assert len(steps) == 10


def test_entries_that_end_by_the_clock_miss_nothing(monkeypatch):
    monkeypatch.setattr(comparison, "time", SimpleNamespace(perf_counter=count().__next__))
    members = Members(Store)
    members.first.state.content = list(range(300))
    rules, positions = members.first.fsm.rules, []
    divider = StateDivider(rules)
    while parts := divider.next_parts(rules, 20):
        assert sum(stop - start for _, start, stop, *_ in parts) <= 20
        positions += [at for one in parts if one[0] == 0 and one[3:] for at in range(*one[1:3])]
    assert sorted(positions) == list(range(300))


@pytest.mark.wide
async def test_what_a_command_dropped_during_a_sweep_is_freed_on_another_thread():
    members = Members(Store)
    state, threads = members.first.state, []
    state.content = [Item(0, [*range(30)]) for _ in range(300)] + [Item() for _ in range(20_000)]
    for position in range(len(state.content)):
        weakref.finalize(state.content[position], lambda: threads.append(threading.get_ident()))
    rules = members.first.fsm.rules
    divider = StateDivider(rules)
    while divider.next_parts(rules):
        pass
    state.content = []
    divider.release()
    await until(lambda: len(threads) == 20_300)
    assert threading.get_ident() not in threads


@dataclass(unsafe_hash=True)
class Key:
    number: int


@pytest.mark.parametrize("grows", [False, True])
def test_no_entry_hashes_the_keys_in_the_middle_of_an_ordered_dict(monkeypatch, grows):
    monkeypatch.setattr(comparison, "_ORDERED_REACH", 20)
    members, hashed = Members(Store), []
    content = OrderedDict((Key(at), [*range(30)]) for at in range(1000))
    members.first.state.content = content
    rules = members.first.fsm.rules
    divider = StateDivider(rules)
    monkeypatch.setattr(Key, "__hash__", lambda key: hashed.append(key) or hash((key.number,)))
    while parts := divider.next_parts(rules):
        checksum_of(rules, parts)
        assert not [key for key in hashed if 21 <= key.number < len(content) - 21]
        if grows:
            content.update((Key(len(content)), 0) for _ in range(5))
        hashed.clear()


@pytest.mark.wide
@pytest.mark.parametrize("make", [lambda number: number, lambda number: [number] * 30])
def test_a_large_ordered_dict_is_compared_at_both_ends(monkeypatch, make):
    monkeypatch.setattr(comparison, "_ORDERED_REACH", 20)
    for changed in (None, 0, 19, 20, 79, 80, 99):
        members = Members(Store, Store)
        for member, place in zip(members.members, (None, changed), strict=True):
            member.state.content = OrderedDict((Key(at), make(at == place)) for at in range(100))
            member.fsm.history.next_sample_ns = 1 << 63
        assert sweep(members)[0] is (changed in (None, 20, 79))


@pytest.mark.slow
def test_a_key_whose_hash_has_changed_is_no_difference():
    members = Members(Store, Store)
    for member, first in zip(members.members, (-5, 0), strict=True):
        member.state.content = {Key(at): at for at in (first, *range(1, 50))}
        key = next(iter(member.state.content))
        member.state.content[key], key.number = 0, 0
    assert sweep(members)[0]
