"""The start refuses a release whose commands write to a part that it removes."""

import importlib
import itertools
import sys

import pytest

from harness.state.typed_members import Members
from rafthttp.features.cluster_state import ClusterState
from rafthttp.state.builtin.versions import OLDEST_SERVED
from rafthttp.state.encoding.schema import PassedTrial

SOURCE = """
from dataclasses import dataclass, field
from typing import Annotated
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

class Shop(StateMachine):
    {versions}
    customers: list[Customer]
    products: list[Product]
    coupons: Annotated[dict[str, list[str]], {mark}]

    @command({options})
    def change(self, text: str) -> None:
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
        "self.products[0].name = text",
        "self.products.append(Product(name=self.customers[0].fax))",
        "self.customers.append(Customer())",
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
