"""The JSON has the present names of all parts, and lacks the removed ones."""

from dataclasses import dataclass
from types import SimpleNamespace
from typing import Generic, NamedTuple, TypeVar

import msgspec
import pydantic
import pytest
from typing_extensions import TypedDict

from harness.state.dumps import dumped, member_with
from rafthttp import StateMachine
from rafthttp.admin.dump import snapshot
from rafthttp.state.encoding.schema import descriptions_in

T = TypeVar("T")


class Label(TypedDict):
    name: str
    fax: str


class Place(NamedTuple):
    fax: str | None
    name: str


@dataclass
class Crate(Generic[T]):
    content: list[T]


class Order(pydantic.BaseModel, extra="allow"):
    name: str
    fax: str = ""
    labels: tuple[int, Label | None] = (0, None)


class Shop(StateMachine):
    coupons: list[Order]
    items: list[Order]
    places: list[Place]
    label: Label = {"name": "ann", "fax": "1"}  # noqa: RUF012 - each copy gets its own
    mixed: dict[str, Label | dict[str, str]]
    plain: dict[str, str]
    crate: Crate[Label] | None = None


LATER = {"name": ["title", "customer"], "fax": [None]}
NAMES = {
    "": {"items": ["orders"], "coupons": [None]},
    "Label": LATER,
    "Place": LATER,
    "Order": LATER,
}


@pytest.fixture
def renamed(monkeypatch):
    def with_names(schemas):
        parts = msgspec.structs.asdict(descriptions_in(schemas)[""])
        return {"": SimpleNamespace(**parts | {"names": NAMES})}

    monkeypatch.setattr(snapshot, "descriptions_in", with_names)


def label():
    return Label(name="ann", fax="1")


@pytest.mark.usefixtures("renamed")
@pytest.mark.parametrize("count", [1, 20], ids=["rows", "columns"])
def test_every_kind_of_class_has_its_present_names(count):
    orders = [Order(name="ann", labels=(1, label()), customer=2) for _ in range(count)]
    member = member_with(
        Shop,
        coupons=orders[:1],
        items=orders,
        places=[Place(None, "ann")] * count,
        mixed={"typed": label(), "plain": {"name": "ann"}},
        plain=label(),
        crate=Crate([label()]),
    )
    ann = {"customer": "ann"}
    assert dumped(member) == {
        "orders": [ann | {"labels": [1, ann], "customer#2": 2}] * count,
        "places": [ann] * count,
        "label": ann,
        "mixed": {"typed": ann, "plain": {"name": "ann"}},
        "plain": label(),
        "crate": {"content": [ann]},
    }


def test_an_undeclared_attribute_loses_its_mark():
    crate = Crate([])
    vars(crate)["note#"] = 1
    assert dumped(member_with(Shop, crate=crate))["crate"] == {"content": [], "note": 1}


@pytest.mark.usefixtures("renamed")
def test_an_undeclared_key_of_a_typed_dictionary_loses_its_mark():
    member = member_with(Shop, crate=Crate([label() | {"fax#": "2"}]))
    assert dumped(member)["crate"] == {"content": [{"customer": "ann", "fax": "2"}]}
