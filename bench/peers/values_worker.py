"""Measure typed commands and snapshots with the package that this process imports.

It reads the name of a measurement on each line, and prints the seconds of processor time.
"""

from __future__ import annotations

import asyncio
import gc
import io
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import cache, partial
from typing import Any, Final

from pydantic import BaseModel

from harness.releases.any_release import make_copy
from rafthttp import Log, Node, StateMachine, command
from rafthttp.raft import LogType
from rafthttp.state.replica.fsm import TypedFSM

COMMANDS: Final = 2000
OBJECTS: Final = 100_000
_NOON: Final = datetime(2026, 1, 1, 12, tzinfo=UTC)


@dataclass
class Booking:
    user: str
    seat: int
    price: float
    at: datetime


class Order(BaseModel):
    user: str
    seat: int
    price: float
    at: datetime


class Shop(StateMachine):
    texts: dict[str, str]
    bookings: dict[str, Booking]
    orders: dict[str, Order]
    groups: dict[str, list[Booking]]

    @command
    def scalars(self, key: str, value: str) -> None:
        self.texts[key] = value

    @command
    def dataclass(self, key: str, value: Booking) -> None:
        self.bookings[key] = value

    @command
    def model(self, key: str, value: Order) -> None:
        self.orders[key] = value


def _booking(number: int) -> Booking:
    return Booking(f"user {number}", number, 9.5, _NOON.replace(microsecond=number))


VALUES: Final[dict[str, Any]] = {
    "scalars": "ann",
    "dataclass": _booking(1),
    "model": Order(**vars(_booking(1))),
}
FIELDS: Final[dict[str, tuple[int, Callable[[int], Any]]]] = {
    "texts": (OBJECTS, str),
    "bookings": (OBJECTS, _booking),
    "orders": (OBJECTS, lambda number: Order(**vars(_booking(number)))),
    "groups": (OBJECTS // 4, lambda number: [_booking(number) for _ in range(4)]),
}


def _activated(fsm: TypedFSM[Shop]) -> TypedFSM[Shop]:
    fsm.apply(Log(1, 1, LogType.COMMAND, fsm.activation()))
    return fsm


class _Caller(Node[Shop]):
    """A node up to the point where it would send the command."""

    def __init__(self) -> None:
        super().__init__(Shop)
        assert self._typed is not None
        self.fsm = _activated(self._typed.fsm)

    async def _replicate(self, entry: bytes, timeout: float, key: Any, payload: Any) -> Any:
        return b"\x92\x00\xc0"


_node: Final = _Caller()


async def _call(name: str) -> float:
    function, value = getattr(Shop, name), VALUES[name]
    begin = time.process_time()
    for _ in range(COMMANDS):
        await _node.call(function, "A1", value)
    return (time.process_time() - begin) / COMMANDS


def _timed(function: Callable[[], object]) -> float:
    begin = time.process_time()
    result = function()  # it is freed after the measurement
    seconds = time.process_time() - begin
    del result
    return seconds


def _apply(name: str) -> float:
    _, data = _node.fsm.encode(getattr(Shop, name), ("A1", VALUES[name]), {})
    logs = [Log(index, 1, LogType.COMMAND, data) for index in range(COMMANDS)]
    return _timed(lambda: [_node.fsm.apply(log) for log in logs]) / COMMANDS


@cache
def _filled(field: str) -> tuple[TypedFSM[Shop], bytes]:
    fsm, (count, make) = _activated(make_copy(Shop)), FIELDS[field]
    getattr(fsm.application, field).update((str(number), make(number)) for number in range(count))
    sink = io.BytesIO()
    fsm.snapshot().persist(sink)
    gc.collect()
    gc.freeze()  # as the manual advises
    return fsm, sink.getvalue()


MEASUREMENTS: Final[dict[str, Callable[[str], float]]] = {
    "caller": lambda name: asyncio.run(_call(name)),
    "replica": _apply,
    "pause": lambda field: _timed(_filled(field)[0].snapshot),
    "write": lambda field: _timed(partial(_filled(field)[0].snapshot().persist, io.BytesIO())),
    "restore": lambda field: _timed(
        partial(make_copy(Shop).restore, io.BytesIO(_filled(field)[1]))
    ),
}

if __name__ == "__main__":
    for line in sys.stdin:
        measurement, subject = line.split()
        print(MEASUREMENTS[measurement](subject), flush=True)
