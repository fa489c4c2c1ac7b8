"""`Cell`, and the samples of all cells."""

import itertools
import random
from typing import NamedTuple

from harness.state.pairs.changes import CHANGES
from harness.state.pairs.classes import CLASSES

ROLES = ("stored", "only returned", "in a union")
USES = ("build", "parse", "assign", "compare", "copy", "dump")
PLACES = ("command", "query", "task", "subscriber")
CALLERS = ("old", "new")


class Cell(NamedTuple):
    """One pair of programs, and the call that compares them.

    Attributes:
        kind: of the class `Order`.
        role: if it is "only returned", no field or command names the class.
        change: that the new program makes to it.
        use: what both programs do with an order.
        place: where they do that.
        caller: the release of the process that calls, enqueues or publishes.
    """

    kind: str
    role: str
    change: str
    use: str
    place: str
    caller: str

    def __str__(self):
        return "-".join(self).replace(" ", "_")

    @property
    def is_message(self):
        """Whether the use runs outside of the state machine."""
        return self.place in ("task", "subscriber")


def list_cells():
    """Return all cells. A typed dictionary has no default to change."""
    choices = itertools.product(CLASSES, ROLES, CHANGES, USES, PLACES, CALLERS)
    return [
        cell
        for cell in map(Cell._make, choices)
        if not (cell.kind == "typed dictionary" and CHANGES[cell.change].is_about_default)
    ]


def sample_cells(seed, count):
    """Return some cells at random."""
    return random.Random(seed).sample(list_cells(), count)  # noqa: S311 - no secret


def cover_choices(seed):
    """Return cells that have each pair of choices, and each use of each class under each change."""
    cells = list_cells()
    random.Random(seed).shuffle(cells)  # noqa: S311 - no secret
    covered = set()
    chosen = []
    for cell in cells:
        combinations = set(itertools.combinations(enumerate(cell), 2))
        combinations.add((cell.kind, cell.change, "" if cell.is_message else cell.use))
        if not combinations <= covered:
            covered |= combinations
            chosen.append(cell)
    return chosen
