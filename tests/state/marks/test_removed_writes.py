"""A write to a removed part is refused, at the start if the source shows it."""

import importlib
import itertools
import sys
from contextlib import nullcontext

import pytest
from msgspec import msgpack

from harness.state.typed_members import Members
from rafthttp.features.cluster_state import ClusterState
from rafthttp.state.builtin.versions import CHECKED_FILLS_SINCE, OLDEST_SERVED
from rafthttp.state.encoding.schema import PassedTrial

SOURCE = """
import json
from dataclasses import dataclass, replace
from typing import Annotated, Any, NotRequired, TypedDict
from msgspec import msgpack
from rafthttp import Removed, StateMachine, command

@dataclass
class Customer:
    name: Annotated[str, {mark}] = ""
    fax: Annotated[str, {mark}] = ""

    def set_fax(self, fax):
        self.fax = fax

@dataclass
class Product:
    name: str = ""

class Card(TypedDict):
    pin: NotRequired[Annotated[str, {mark}]]

def update(holder, **values):
    for name, value in values.items():
        setattr(holder, name, value)

class Shop(StateMachine):
    {versions}
    customers: list[Customer]
    products: list[Product]
    cards: list[Card]
    drafts: list[dict[str, str]]
    coupons: Annotated[dict[str, list[str]], {mark}]

    @command({options})
    def change(self, text: Any) -> None:
        {statement}
"""
WRITE = "for customer in self.customers: customer.fax = text"


@pytest.fixture
def release(tmp_path, monkeypatch):
    """Return a function that imports a release. From version 2 on, it has the marks."""
    monkeypatch.syspath_prepend(tmp_path)
    names = (f"removing_shop{number}" for number in itertools.count())

    def load(statement, version, oldest=0, options=""):
        name = next(names)
        source = SOURCE.format(
            mark="Removed(dropped=True)" if version > 1 else "None",
            versions=f"version, oldest = {version}, {oldest}",
            options=options,
            statement=statement,
        )
        (tmp_path / f"{name}.py").write_text(source)
        importlib.invalidate_caches()
        return importlib.import_module(name).Shop

    yield load
    for name in [name for name in sys.modules if name.startswith("removing_shop")]:
        del sys.modules[name]


def list_faults(members, machine):
    members.deploy(machine)
    return members.first.fsm.rules.find_release_faults()


@pytest.mark.parametrize(
    ("statement", "place"),
    [
        (WRITE, "Customer.fax"),
        ("self.customers[0].fax += text", "Customer.fax"),
        ("self.customers[0].set_fax(text)", "Customer.fax in `set_fax`"),
        ("self.customers.append(Customer(name=text))", "Customer.name"),
        ("self.customers.append(Customer(text))", "Customer.name"),
        ("self.customers[0].name = text", "Customer.name"),
        ("setattr(self.customers[0], 'fax', text)", "Customer.fax"),
        ("self.customers[0] = replace(self.customers[0], fax=text)", "Customer.fax"),
        ("values = {'fax': text}; self.customers.append(Customer(**values))", "Customer.fax"),
        ("update(self.customers[0], fax=text)", "Customer.fax"),
        ("self.cards[0]['pin'] = text", "Card.pin"),
        ("self.cards.append({'pin': text})", "Card.pin"),
        ("self.coupons = {text: []}", "Shop.coupons"),
        ("self.coupons[text] = []", "Shop.coupons"),
        ("self.coupons[text].append(text)", "Shop.coupons"),
    ],
)
def test_a_write_is_refused_with_its_command_and_its_part(release, statement, place):
    (fault,) = list_faults(Members(release(statement, 1)), release(statement, 2))
    assert fault.startswith(f"the command Shop.change() writes to {place}, which has the mark")


@pytest.mark.parametrize(
    "statement",
    [
        "self.customers.append(Customer(**self.drafts[0]))",
        "draft = self.drafts.pop(); self.customers.append(Customer(**draft))",
        "for key, value in self.drafts[0].items(): setattr(self.customers[0], key, value)",
    ],
)
def test_a_command_that_takes_names_from_the_state_is_refused(release, statement):
    faults = list_faults(Members(release(statement, 1)), release(statement, 2))
    assert any("can fill Customer.fax, which has the mark Removed" in one for one in faults)


@pytest.mark.parametrize(
    "statement",
    [
        "self.products[0].name = text",
        "self.products.append(Product(name=self.customers[0].fax))",
        "self.customers.append(Customer())",
        "self.products[0] = replace(self.products[0], name=text)",
        "self.customers.append(Customer(**text))",
        "self.products[0].name = self.cards[0]['pin']",
        "self.cards.clear(); print({'pin': text, 'user': text})",
        "self.coupons.get(text)",
        "if self.entry.version < 2: self.customers[0].fax = text",
    ],
)
def test_a_read_a_guarded_write_or_the_same_name_in_another_class_passes(release, statement):
    assert list_faults(Members(release(statement, 1)), release(statement, 2)) == []


@pytest.mark.parametrize(
    "settings", [{"oldest": 1}, {"options": "removed=True"}, {"options": "trusted=True"}]
)
def test_a_lowered_oldest_and_a_removed_or_trusted_command_pass(release, settings):
    assert list_faults(Members(release(WRITE, 1)), release(WRITE, 2, **settings)) == []


def test_a_write_that_a_later_release_adds_is_refused(release):
    members = Members(release("pass", 1))
    members.deploy(release("pass", 2))
    members.activate()
    (fault,) = list_faults(members, release(WRITE, 3))
    assert "writes to Customer.fax" in fault


def test_a_release_that_is_already_active_restarts_and_replays_as_before(release, monkeypatch):
    monkeypatch.setattr(ClusterState, "version", OLDEST_SERVED)
    statement = "self.coupons[text] = []"
    members = Members(release(statement, 1))
    shop = release(statement, 2)
    members.deploy(shop)
    # As 0.13 has written it, whose start had no such check.
    trial = PassedTrial(len(members.log), 0, len(members.log) + 1)
    members.apply(members.first.fsm.rules.activation(trial))
    with pytest.raises(AttributeError, match=r"has removed Shop\.coupons"):
        members.call(shop.change, "tea")
    assert list_faults(members, shop) == []
    assert members.replayed().fsm.history.checksum == members.first.fsm.history.checksum


COUNT = 100
"""Of so many customers, a sample has only the first and the last eight."""


def removed_among_many(release, statement):
    """Return the copies of a shop with many objects and an active removal, and its class."""
    shop = release(statement, 2)
    members = Members(shop)
    module = sys.modules[shop.__module__]
    members.first.state.customers += [module.Customer() for _ in range(COUNT)]
    members.first.state.cards += [{} for _ in range(COUNT)]
    return members, shop


SET = "setattr(self.customers[50], text, '5')"


@pytest.mark.parametrize(
    ("statement", "data"),
    [
        (SET, "fax"),
        ("update(self.customers[50], **text)", {"fax": "5"}),
        ("self.customers[50] = replace(self.customers[50], **text)", {"name": "ann"}),
        ("self.customers[50] = Customer(**text[0]['new'])", [{"new": {"fax": "5"}}]),
        ("self.customers[50] = Customer(**json.loads(text))", ' {"fax": "5"}'),
        ("self.customers[50] = Customer(**json.loads(text))", b'{"fax": "5"}'),
        ("self.customers[50] = Customer(**msgpack.decode(text))", msgpack.encode({"fax": "5"})),
        ("self.cards[50].update(text)", {"pin": "5"}),
    ],
)
def test_a_write_by_a_name_in_the_call_raises_in_a_large_state(release, statement, data):
    members, shop = removed_among_many(release, statement)
    with pytest.raises(AttributeError, match=r"a release has removed (Customer|Card)\."):
        members.call(shop.change, data)
    state = members.first.state
    assert (state.customers[50], state.cards[50]) == (state.customers[0], {})


def test_a_call_may_have_a_removed_name_that_it_does_not_write(release):
    statement = "update(self.customers[50], **text)"
    members, shop = removed_among_many(release, statement)
    members.call(shop.change, {"fax": "", "means": "fax"})
    assert members.first.state.customers[50].means == "fax"


@pytest.mark.parametrize("version", [CHECKED_FILLS_SINCE - 1, CHECKED_FILLS_SINCE])
def test_an_entry_replays_by_the_check_of_its_version(release, version):
    shop = release(f"self.customers += [Customer() for _ in range({COUNT})]; {SET}", 2)
    members = Members(shop, shop, library_version=version)
    with pytest.raises(AttributeError) if version == CHECKED_FILLS_SINCE else nullcontext():
        members.call(shop.change, "fax")
    replayed = members.replayed()
    assert replayed.state.customers[50].fax == ("" if version == CHECKED_FILLS_SINCE else "5")
    assert replayed.fsm.history.checksum == members.first.fsm.history.checksum
