"""Typed dictionaries in a recursive alias, whose marks raft-http 0.13 has applied to the top level.

The part `renamed` chooses a version 2 that renames their key, and `doubled` one that converts it.
"""

from contextlib import nullcontext
from io import BytesIO
from typing import Annotated, TypedDict

from harness.archives.applications.common import DATA, PARTS, describe
from harness.archives.applications.copies import Copy
from rafthttp import Renamed, StateMachine, Was, command
from rafthttp.state.encoding.schema import PassedTrial


def double(count):
    return 2 * count


if "renamed" in PARTS:

    class Leaf(TypedDict):
        size: Annotated[int, Renamed("count")]

elif "doubled" in PARTS:

    class Leaf(TypedDict):
        count: Annotated[int, Was(int, convert=double, version=2)]

else:

    class Leaf(TypedDict):
        count: int


type Tree = list[Tree | Leaf]


class Garden(StateMachine):
    version = 2 if PARTS & {"renamed", "doubled"} else 1

    trees: dict[int, tuple[Tree]]

    @command
    def plant(self, tree: Tree) -> None:
        self.trees[len(self.trees)] = (tree,)


def plant(copy):
    (key,) = Leaf.__annotations__
    copy.call(Garden.plant, [{key: 1}, [{key: 2}]])
    copy.compare()


def open_data(_actions):
    return nullcontext(Opened())


class Opened:
    async def write_first(self):
        copy = Copy(Garden)
        copy.activate()
        plant(copy)
        copy.store_snapshot()
        copy.store_log()

    async def write_second(self):
        """Leave a conversion in the log, and a rename before the snapshot."""
        copy = Copy(Garden).replay(from_snapshot=True)
        index = len(copy.log)
        rules = copy.fsm.rules
        copy.apply(
            rules.activation(PassedTrial(index, 0, index + 1) if rules.needs_trial else None)
        )
        plant(copy)
        if "renamed" in PARTS:
            next(DATA.glob("snapshot-*")).unlink()
            copy.store_snapshot()
            plant(copy)
        copy.store_log()

    async def read(self):
        copy = Copy(Garden).replay(from_snapshot=True)
        return {"checksums": copy.checksums, "trees": describe(copy.fsm.application.trees)}

    async def finish(self):
        """Return the trees after the activation, and after a restart behind it."""
        copy = Copy(Garden).replay(from_snapshot=True)
        copy.activate()
        restarted = Copy(Garden)
        restarted.fsm.restore(BytesIO(copy.take_snapshot()))
        return [describe(one.fsm.application.trees) for one in (copy, restarted)]
