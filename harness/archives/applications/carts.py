"""Two equal copies whose waiting tasks have different bytes, as 0.6 could store them."""

from contextlib import nullcontext
from dataclasses import dataclass
from io import BytesIO

from harness.archives.applications.common import DATA
from harness.archives.applications.copies import Copy
from rafthttp import StateMachine, command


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


def open_data(_actions):
    return nullcontext(Opened())


class Opened:
    async def read(self):
        """Return whether the copies agree after the activation."""
        checksums = set()
        for name in ("replayed", "restored"):
            copy = Copy(Shop)
            copy.fsm.restore(BytesIO((DATA / name).read_bytes()))
            copy.log = [""] * copy.fsm.history.index
            copy.activate()
            copy.compare()
            checksums.add(copy.fsm.history.checksum)
        return "agree" if len(checksums) == 1 else "differ"
