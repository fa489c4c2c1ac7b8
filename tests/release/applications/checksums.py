"""Applies a log to a copy of a state with many shapes, and prints the checksum of each entry.

`replay FILE` reads the log as far as this release can. `write FILE` then adds commands to it, and
`activate FILE` adds the activation of this release before these. `enqueue FILE` adds tasks first.
"""

import json
import sys
from collections import OrderedDict, defaultdict, deque
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pydantic import BaseModel
from sortedcontainers import SortedDict

from harness.releases.any_release import make_copy
from rafthttp import Log, ReplicaFailedError, StateMachine, command
from rafthttp.raft.types import LogType

with suppress(ImportError):  # a release with only format 1 compares no parts
    from rafthttp.state.replica.comparison import StateDivider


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


def main(action, path):
    file, fsm = Path(path), make_copy(Venues)
    log, checksums = [], []

    def apply(entry):
        log.append(entry.hex())
        fsm.apply(Log(len(log), 1, LogType.COMMAND, entry, appended_at_ns=len(log) * 10**10))
        checksums.append([fsm.history.checksum, getattr(fsm.history, "results", 0)])

    def call(function, *args):
        apply(fsm.encode(function, args, {})[1])

    def use(is_format_2):
        for size in (3, 4200):
            call(Venues.fill, size)
        if is_format_2:
            call(Venues.fill_other)
            divider = StateDivider(fsm.rules)
            while parts := divider.next_parts(fsm.rules):
                call(type(fsm.cluster).compare, parts)

    try:
        for entry in json.loads(file.read_text()) if file.exists() else ():
            apply(bytes.fromhex(entry))
    except ReplicaFailedError as error:
        checksums.append(str(error))
    if action == "activate":
        apply(fsm.activation())
    if action == "enqueue":
        call(Venues.remind)
    if action != "replay":
        use(getattr(getattr(fsm, "rules", None), "is_format_2", False))
        file.write_text(json.dumps(log))
    print(json.dumps(checksums))


main(*sys.argv[1:])
