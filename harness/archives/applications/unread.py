"""Annotations and marks that raft-http 0.13 has accepted, and has not understood.

The part `euros` chooses version 2, whose mark has converted only the top level of a budget.
"""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import dataclass
from decimal import Decimal
from typing import Annotated, NewType

from harness.archives.applications.common import (
    DATA,
    PARTS,
    InProcess,
    describe,
    eventually,
    restore_if_lost,
    serving,
)
from harness.waiting import TIMEOUT_SECONDS
from rafthttp import Node, StateMachine, Was, command
from rafthttp.raft import Raft


def to_euros(cents):
    return Decimal(cents).scaleb(-2)


if "euros" in PARTS:
    Money = Annotated[Decimal, Was(int, convert=to_euros, version=2)]
    Fee = NewType("Fee", Annotated[int, Was(int, convert=abs, version=2)])
else:
    Money = int
    Fee = NewType("Fee", int)

type Budget = dict[str, Budget | Money]
type Notes = list["Note"]  # noqa: F821 - as if only a type checker imported it


@dataclass
class Plan:
    budget: Budget


class Office(StateMachine):
    version = 2 if "euros" in PARTS else 1

    plans: list[Plan]
    fees: list[Fee]
    notes: Notes
    extras: dict[str, any]
    additions: int

    @command
    def plan(self, cents: int) -> None:
        self.plans.append(Plan({"rent": cents, "team": {"travel": cents}}))
        self.fees.append(-cents)
        self.notes.append({"text": "planned"})
        self.extras["last"] = (cents, "cents")

    @command
    def add(self) -> int:
        self.additions += 1
        return self.additions


@asynccontextmanager
async def open_data(actions):
    await restore_if_lost()
    if "take_no_snapshot" in actions:

        async def never(*_, **__):
            await asyncio.Event().wait()

        Raft.snapshot = never
    async with serving(Node(Office, data_dir=DATA, timeout=TIMEOUT_SECONDS)) as node:
        yield Opened(node)


class Opened(InProcess):
    async def write(self):
        await self.node.call(Office.plan, 150)

    async def wait_for_euros(self):
        async def has_euros():
            return (await self.node.read()).plans[0].budget["rent"] == Decimal("1.5")

        await eventually(has_euros, "version 2 is active")

    async def take_no_snapshot(self):
        assert len(list(DATA.glob("snapshots/0*"))) == 1, "only that of version 1"

    async def read(self):
        office = await self.node.read()
        return describe([office.plans, office.fees, office.notes, office.extras])

    async def add(self):
        return await self.node.call(Office.add)

    async def finish(self):
        return await self.read()
