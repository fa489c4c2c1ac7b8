"""A state with many shapes of values, all of which its checksums cover."""

from collections import OrderedDict, defaultdict, deque
from dataclasses import dataclass
from typing import Any

from pydantic import BaseModel
from sortedcontainers import SortedDict

from rafthttp import StateMachine, command


@dataclass
class Booking:
    user: str
    price: float


class Note(BaseModel, extra="allow"):
    text: str


class Tally(dict):
    pass


class Venues(StateMachine):
    venues: dict[int, dict[str, Booking]]
    notes: list[Note]
    text: str
    other: Any = None

    @command
    def fill(self, size: int) -> int:
        for number in range(size):
            self.venues.setdefault(number % 2, {})[f"seat {number}"] = Booking(str(size), 5)
        self.notes.append(Note(text="a", size=size))
        self.text += "é" * size
        return len(self.text)

    @command
    def fill_other(self) -> None:
        pairs = [(-number, number) for number in range(2100)]
        self.other = [
            (bytearray(9000), deque(range(5000)), OrderedDict(pairs), SortedDict(pairs)),
            (defaultdict(lambda: 0, pairs), SortedDict(abs, pairs[::-1]), Tally(pairs)),
            {(key,): item for key, item in pairs},
        ]

    @command
    def remind(self) -> None:
        self.notes.append(Note(text="b", unsorted=1, extra=2))
        self.enqueue("remind", [Booking("ann", 5)] * 2, self.notes, key="é" * len(self.notes))
