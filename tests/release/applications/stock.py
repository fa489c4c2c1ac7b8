"""A stock with annotations that raft-http 0.13 takes for `Any`, and with values that it lacks.

As a program, it is a client. It prints the prices, or tries the new values that it is given.
"""

import sys
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, TypedDict

from rafthttp import Client, StateMachine, VersionError, command, query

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


def try_new_value(client, name):
    try:
        match name:
            case "item":
                client.call(Stock.store, [Item(1)])
            case "sentinel":
                client.call(Stock.update, KEEP)
            case "frozendict":
                client.call(Stock.set_prices, frozendict(tea=2))
            case "task":
                client.enqueue("reorder", KEEP)
            case "broadcast":
                client.publish("prices", frozendict(tea=2))
    except VersionError:
        return "not yet"
    return "done"


if __name__ == "__main__":
    with Client(timeout=60) as client:
        answers = [try_new_value(client, name) for name in sys.argv[1:]]
        print("answer", answers or client.call(Stock.list_prices))
