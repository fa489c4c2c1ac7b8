"""A state with the annotations that raft-http 0.13 has read as `Any`, or has misread."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, LiteralString, NoReturn, Self, TypedDict, Unpack

from rafthttp import StateMachine, command

KEEP = sentinel("KEEP")


@dataclass
class Item:
    count: int

    def doubled(self):
        return 2 * self.count


@dataclass
class Box[T = Item]:
    content: T


@dataclass
class Crate[T]:
    content: T


@dataclass
class ItemCrate(Crate[Item]):
    pass


@dataclass
class Link:
    name: LiteralString
    next: Self | None = None


class Shelf(TypedDict, extra_items=Item):
    name: str


class Label(TypedDict, closed=True):
    text: str


type Budget = dict[str, Budget | int]
type Row[T = Item] = list[T]
type Line[*Ts] = tuple[str, *Ts]
Outline = list["Outline"] | str


class Store[T](StateMachine):
    values: list[T]
    last: T

    @command
    def put(self, value: T) -> None:
        self.values.append(value)
        self.last = value


class Depot(Store[Item]):
    budget: Budget
    outlines: list[Outline]
    boxes: list[Box]
    rows: list[Row]
    crates: list[ItemCrate]
    links: list[Link]
    shelves: list[Shelf]
    labels: list[Label]
    paths: list[tuple[str, *tuple[int, ...]]]
    spelled: list[tuple[str, Unpack[tuple[int, ...]]]]  # noqa: UP044 - 0.13 read it differently
    lines: list[Line[int, int]]
    limit: int | KEEP | None = None
    prices: Mapping[str, int] = {}
    other: Any = None
    additions: int

    @command
    def plan(self, budget: Budget, outline: Outline) -> None:
        self.budget |= budget
        self.outlines.append(outline)

    @command
    def store(self, box: Box, row: Row, crate: ItemCrate, shelf: Shelf, label: Label) -> None:
        self.boxes.append(box)
        self.rows.append(row)
        self.crates.append(crate)
        self.shelves.append(shelf)
        self.labels.append(label)

    @command
    def note(self, link: Link, number: int) -> None:
        self.links.append(link)
        self.paths.append(("path", number, 2, 3))
        self.spelled.append(("spelled",))
        self.lines.append(("line", number, 2))

    @command
    def update(
        self, limit: int | KEEP | None = KEEP, prices: Mapping[str, int] = frozendict(tea=1)
    ) -> None:
        if limit is not KEEP:
            self.limit = limit
        self.prices = prices

    @command
    def make(self, what: str) -> Any:
        """Store, return and enqueue a value that 0.13 cannot keep."""
        self.other = {"item": Item(5), "frozen": frozendict(a=[1]), "sentinel": KEEP}.get(what)
        try:
            self.enqueue("take", self.other)
        except TypeError:
            self.additions += 100
        return self.other

    @command
    def list_prices(self) -> Mapping[str, int]:
        return frozendict(self.prices)

    @command
    def fail(self) -> NoReturn:
        raise ValueError(frozendict(a=1), KEEP, Item(1))

    @command
    def add(self) -> int:
        self.additions += 1
        return self.additions


def list_calls(number):
    """Return commands with their arguments."""
    item = Item(number)
    return [
        (Depot.put, item),
        (Depot.plan, {f"team {number}": {"travel": {"train": number}}}, ["a", ["b", ["c"]]]),
        (
            Depot.store,
            *(Box(item), [item], ItemCrate(item)),
            *({"name": "top", "left": item}, {"text": "new"}),
        ),
        (Depot.note, Link("first", Link("second")), number),
        (Depot.update, number),
        (Depot.update, None, frozendict(tea=number)),
    ]


MISFITS = [
    (Depot.put, "text"),
    (Depot.plan, {"odd": {"travel": "text"}}, [[[5]]]),
    (Depot.store, Box(1), [2], ItemCrate(3), {"name": "odd", "left": 4}, {"text": "", "more": 5}),
    (Depot.update, "many"),
]
"""Only 0.13 accepts these calls."""
