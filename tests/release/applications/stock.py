"""A stock with annotations that raft-http 0.13 takes for `Any`, and with values that it lacks.

As a program, it is a client that prints the prices.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, TypedDict

from rafthttp import Client, StateMachine, command, query

KEEP = sentinel("KEEP")


@dataclass
class Item:
    count: int = 0

    def __lt__(self, other):
        return self.count < other.count


class Shelf(TypedDict, extra_items=int):
    name: str


type Row[T = Item] = list[T]
type Budget = dict[str, Budget | int]


class Stock(StateMachine):
    rows: list[Row]
    shelves: list[Shelf]
    budget: Budget
    limit: int
    prices: Mapping[str, int] = {}

    @command
    def store(self, row: Row) -> None:
        self.rows.append(row)

    @command
    def plan(self, budget: Budget, shelf: Shelf) -> None:
        self.budget = budget
        self.shelves.append(shelf)

    @command
    def update(self, limit: int | KEEP = KEEP) -> None:
        if limit is not KEEP:
            self.limit = limit

    @command
    def set_prices(self, prices: Mapping[str, int]) -> None:
        self.prices = prices

    @command
    def describe(self) -> Any:
        return [Item(self.limit), frozendict(self.prices)]

    @query
    def list_prices(self) -> Mapping[str, int]:
        return self.prices


if __name__ == "__main__":
    with Client(timeout=60) as client:
        print("answer", client.call(Stock.list_prices))
