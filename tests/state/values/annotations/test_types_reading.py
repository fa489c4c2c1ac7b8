"""No annotation silently means `Any`: it is read, or the start refuses it and names an edit."""

from dataclasses import dataclass
from decimal import Decimal
from typing import (
    Annotated,
    Any,
    Concatenate,
    Final,
    LiteralString,
    NewType,
    NoReturn,
    Optional,
    Self,
    TypedDict,
    TypeIs,
    TypeVar,
)

import attrs
import pytest
from pydantic import BaseModel, Secret

from harness.state.pairs.programs import loaded
from harness.state.typed_members import Members
from rafthttp import StateMachine, VersionError, Was, command
from rafthttp.raft.errors import ReplicaFailedError


@dataclass
class Item:
    count: int


@dataclass
class Box[T = Item]:
    content: T


@dataclass
class Chain[T = Chain]:
    next: T | None


@dataclass
class Growing[T]:
    next: Growing[list[T]] | None


class Page[T = Item](BaseModel):
    items: list[T]


class Label(TypedDict, closed=True):
    text: str


class Sticker(Label):
    pass


class Counts(TypedDict, extra_items=int):
    name: str


class Names(TypedDict, extra_items=str):
    name: str


class Folder(TypedDict, extra_items="Folder"):
    pass


type Row[T = Item] = list[T]
type Sets[T = set[int]] = list[T]
type Budget = dict[str, Budget | int]
type Notes = dict[str, Notes | int | str]
type Texts = dict[str, Texts | str]
type Euros = dict[str, Euros | Decimal]
type Budgets = list[Budgets | Budget]
type Notebooks = list[Notebooks | Notes]
type Tree[T] = list[Tree[T] | T]
type Wrapped[T] = Tree[T]
type Endless[T] = list[Endless[list[T]]]
type Circle = Circle | int
type Unknown = list["Missing"]  # noqa: F821 - as if only a type checker imported it

Money = Annotated[Decimal, Was(int, convert=Decimal)]


class Wallet(BaseModel):
    _coins: Tree[Money]


class Purse(BaseModel):
    _coins: list[Money]
    _owner: Missing  # noqa: F821 - as if only a type checker imported it


class Thread[T](BaseModel):
    post: T
    replies: list[Thread[T]] = []


class Envelope[T: BaseModel](BaseModel):
    body: T


class Note(BaseModel):
    text: str


@dataclass
class Outcome[**P, R]:
    result: R


@attrs.define
class Crate[T]:
    content = attrs.field(type=T)


class ItemCrate(Crate[Item]):
    pass


def store_of(annotation, number=1):
    class Store(StateMachine):
        version = number
        values: list[annotation]

        @command
        def put(self, value: annotation) -> None:
            self.values.append(value)

    return Store


@pytest.mark.parametrize(
    ("annotation", "right", "wrong", "place"),
    [
        (Budget, {"a": {"b": {"c": 1}}}, {"a": {"b": {"c": "x"}}}, r"\[0\]\[0\]\[0\]"),
        (Box, Box(Item(1)), Box("x"), r"\.content"),
        (Box[str], Box("x"), Box(Item(1)), r"\.content"),
        (Chain, Chain(Chain(None)), Chain(5), r"\.next"),
        (Page, Page(items=[Item(1)]), 5, ""),
        (tuple[str, *tuple[int, ...]], ("a",), (), ""),
        (tuple[*tuple[int, ...], str], (1, 2, "a"), (1, "b", "a"), r"\[1\]"),
        (Sticker, {"text": "a"}, {"text": "a", "more": 1}, ""),
        (Counts, {"name": "a", "more": 1}, {"name": "a", "more": "b"}, r"\.more"),
        (Folder, {"a": {"b": {}}}, {"a": {"b": 1}}, r"\.a\.b"),
        (LiteralString, "a", 1, ""),
        (TypeIs[int], True, "a", ""),
    ],
)
def test_each_level_of_an_argument_is_checked(annotation, right, wrong, place):
    store = store_of(annotation)
    members = Members(store)
    members.call(store.put, right)
    with pytest.raises(TypeError, match=rf"(?s)(Expected|closed|valid).* at `\$\.value{place}`"):
        members.call(store.put, wrong)
    assert members.first.restarted().state.values == [right]


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Thread[Item], Thread[Item](post=Item(1), replies=[Thread[Item](post=Item(2))])),
        (Envelope[Note], Envelope[Note](body=Note(text="a"))),
        (Outcome[Concatenate[int, ...], Item], Outcome(Item(1))),
        (ItemCrate, ItemCrate(Item(1))),
        (Box[int] | Box[Item], Box(Item(1))),
        (Box[Any] | Box[Item], Box(Item(1))),
    ],
)
def test_a_generic_class_is_accepted_and_keeps_its_objects(annotation, value):
    store = store_of(annotation)
    members = Members(store)
    members.call(store.put, value)
    assert members.first.restarted().state.values == [value]


@pytest.mark.parametrize(
    "declaration",
    [
        "Parts = NewType('Parts', list['Part'])",
        "Parts = list[TypeVar('T', default='Part')]",
        "Parts = list[TypeVar('T', bound='Part')]",
    ],
)
def test_a_quoted_name_is_looked_up_in_the_module_that_has_written_it(declaration):
    source = f"from typing import *\nclass Part(NamedTuple):\n    size: int\n{declaration}"
    with loaded("parts", source) as parts:
        store = store_of(parts.Parts)
        members = Members(store)
        members.call(store.put, [parts.Part(1)])
        assert repr(members.first.restarted().state.values) == "[[Part(size=1)]]"


def test_a_name_that_only_a_type_checker_imports_is_refused_with_an_edit():
    class Store(StateMachine):
        owners: list[Missing]  # noqa: F821 - as if only a type checker imported it

    with pytest.raises(TypeError, match=r"'Missing' is not defined.* or write Any in its place"):
        Members(Store)


def test_a_mark_on_a_private_attribute_is_refused_if_a_missing_name_hides_it():
    with pytest.raises(TypeError, match=r"the mark of Purse\._coins would not be applied"):
        Members(store_of(Purse))


def test_a_class_may_name_itself_with_ever_longer_arguments():
    store = store_of(Growing[int])
    members = Members(store)
    members.call(store.put, Growing(Growing(None)))
    assert members.first.restarted().state.values == [Growing(Growing(None))]


def test_the_inner_levels_of_a_recursive_alias_are_converted_like_the_first():
    store = store_of(Tree[float])
    members = Members(store)
    members.call(store.put, [1, (2, [3])])
    assert repr(members.first.state.values) == "[[1.0, [2.0, [3.0]]]]"


def test_a_value_of_a_recursive_alias_may_contain_itself():
    store = store_of(Budget)
    members = Members(store)
    budget = {}
    budget["all"] = budget
    members.call(store.put, budget)
    (stored,) = members.first.restarted().state.values
    assert stored["all"] is stored


def test_a_command_that_never_returns_and_a_bare_final_are_accepted():
    class Store(StateMachine):
        size: Final = 5

        @command
        def fail(self) -> NoReturn:
            raise LookupError(self.size)

    with pytest.raises(LookupError, match="5"):
        Members(Store).call(Store.fail)


@pytest.mark.parametrize(
    ("annotation", "cause"),
    [
        (any, "<built-in function any>, which raft-http cannot read"),
        (5, "5, which raft-http cannot read"),
        (Optional, "Optional, which raft-http cannot read"),
        (Self, "Self, which raft-http cannot read"),
        (Unknown, "names 'Missing', which its module lacks"),
        (Endless[int], "Endless, whose arguments grow without end"),
        (Circle, "Circle, which is its own alternative"),
        (tuple[*tuple[int, ...], *tuple[str, ...]], "two parts of any length"),
        (tuple[*list[int]], "which is no plain tuple"),
        (dict[str], "a wrong number of types"),
        (list[int, str], "a wrong number of types"),
        (tuple[int, ..., str], "a wrong number of types"),
        (Sets, "has a set.* That is in the default of T"),
    ],
)
def test_an_annotation_that_is_not_understood_is_refused_with_an_edit(annotation, cause):
    with pytest.raises(TypeError, match=f"the field values of Store .*{cause}.*rite Any in its"):
        Members(store_of(annotation))


@pytest.mark.parametrize(
    ("annotation", "form"),
    [
        (Tree[Money], "the recursive alias Tree"),
        (Wrapped[Money], "the recursive alias Tree"),
        (NewType("Price", Money), "the NewType Price"),
        (TypeVar("T", bound=Money), "the bound of T"),
        (TypeVar("T", default=Money), "the default of T"),
        (tuple[str, *tuple[Money, ...]], "an unpacked tuple"),
        (TypedDict("Prices", {}, extra_items=Money), "extra_items"),
        (Wallet, "the recursive alias Tree"),
        (Secret[Money], "an argument of Secret"),
    ],
)
def test_a_mark_that_would_miss_values_is_refused(annotation, form):
    with pytest.raises(TypeError, match=f"has a mark in {form}, .* put it on the whole type"):
        Members(store_of(annotation))


def to_euros(budget):
    return {
        name: to_euros(part) if isinstance(part, dict) else Decimal(part).scaleb(-2)
        for name, part in budget.items()
    }


@pytest.mark.parametrize("version", [0, 2])
def test_a_mark_on_the_whole_of_a_recursive_alias_converts_every_level(version):
    class Cents(StateMachine):
        budget: Budget

    class InEuros(StateMachine):
        version = 2
        budget: Annotated[Euros, Was(Budget, convert=to_euros, version=mark_version)]

    mark_version = version
    members = Members(Cents)
    members.first.state.budget.update(rent=150, team={"travel": 150})
    members.deploy(InEuros)
    members.activate()
    expected = {"rent": Decimal("1.50"), "team": {"travel": Decimal("1.50")}}
    assert repr(members.first.restarted().state.budget) == repr(expected)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (Budget, Texts),
        (Notes, Budget),
        (Counts, Names),
        (tuple[str, *tuple[int, ...]], tuple[str, *tuple[str, ...]]),
        (list[Any], Row),
        (dict[str, Any], Budget),
    ],
)
def test_a_release_that_changes_such_a_type_needs_a_mark(old, new):
    members = Members(store_of(old))
    with pytest.raises(ReplicaFailedError, match="has another type"):
        members.deploy(store_of(new))


@pytest.mark.parametrize("old", [Budget, dict[str, dict[str, int]]])
def test_a_recursive_alias_may_grow_and_its_new_values_wait_for_the_activation(old):
    members = Members(store_of(old))
    grown = store_of(Notes)
    members.deploy(grown)
    members.call(grown.put, {"a": {"b": 1}})
    with pytest.raises(VersionError, match="is new"):
        members.call(grown.put, {"a": {"b": "text"}})
    members.activate()
    members.call(grown.put, {"a": {"b": "text"}})
    assert members.first.state.values == [{"a": {"b": 1}}, {"a": {"b": "text"}}]


def test_a_recursive_alias_within_another_still_names_itself_during_a_rollout():
    members = Members(store_of(Budgets))
    grown = store_of(Notebooks)
    members.deploy(grown)
    members.call(grown.put, [[{"a": {"b": 1}}]])
    with pytest.raises(VersionError, match="is new"):  # `Budget` has no text, at any level
        members.call(grown.put, [[{"a": {"b": "text"}}]])
    assert members.first.state.values == [[[{"a": {"b": 1}}]]]
