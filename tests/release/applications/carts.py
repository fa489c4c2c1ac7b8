"""Two equal copies whose waiting tasks have different bytes.

`store DIR` writes their snapshots. `compare DIR` activates this release on them, prints whether
they agree, and if so stores them with further tasks.
"""

import io
import sys
from dataclasses import dataclass
from pathlib import Path

from harness.releases.any_release import make_copy
from rafthttp import Log, StateMachine, command
from rafthttp.raft.types import LogType
from rafthttp.state.replica.comparison import StateDivider


@dataclass(frozen=True)
class Tax:
    percent: int


USUAL_TAX = Tax(19)


class Shop(StateMachine):
    taxes: list[Tax]

    @command
    def add(self) -> None:
        self.taxes.append(USUAL_TAX)
        self.enqueue("remind", self.taxes)


def main(action, directory):
    first, second = copies = [make_copy(Shop), make_copy(Shop)]
    files = {Path(directory, "first"): first, Path(directory, "second"): second}

    def apply(entry):
        for fsm in copies:
            fsm.apply(Log(fsm.history.index + 1, 1, LogType.COMMAND, entry, appended_at_ns=10**18))

    def add_and_store():
        apply(first.encode(Shop.add, (), {})[1])
        for file, fsm in files.items():
            with file.open("wb") as sink:
                fsm.snapshot().persist(sink)

    if action == "store":
        apply(first.activation())
        add_and_store()
        second.restore(io.BytesIO(Path(directory, "second").read_bytes()))
        add_and_store()
        return
    for file, fsm in files.items():
        fsm.restore(io.BytesIO(file.read_bytes()))
    apply(first.activation())
    divider = StateDivider(first.rules)
    while parts := divider.next_parts(first.rules):
        apply(first.encode(type(first.cluster).compare, [parts], {})[1])
    if first.history.checksum != second.history.checksum:
        print("differ")
        return
    print("agree")
    for _ in range(20):  # enough for a snapshot with columns
        add_and_store()


main(*sys.argv[1:])
