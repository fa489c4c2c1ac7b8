"""A member names exactly those new fields and attributes whose values an activation changes."""

import asyncio
import random
from collections import deque
from dataclasses import dataclass, field
from decimal import Decimal

import pytest
from pydantic import BaseModel

from harness.suite.sizes import some_quick
from rafthttp import Log, StateMachine, command
from rafthttp.features.cluster_state import ClusterState
from rafthttp.member.releases.filled import FilledParts
from rafthttp.raft.types import LogType
from rafthttp.state.replica.fsm import TypedFSM

PARTS = ["Shop.audit", "Line.tags", "Order.sizes", "Order.fee", "Open.note"]


def release(is_new):
    @dataclass
    class Line:
        count: int
        if is_new:
            tags: deque[str] = field(default_factory=deque)

    class Order(BaseModel):
        lines: list[Line]
        if is_new:
            fee: Decimal = Decimal(0)
            sizes: list[int] = [1]

    class Open(BaseModel, extra="allow"):
        if is_new:
            note: str = ""

    class Shop(StateMachine):
        version = 2 if is_new else 1
        oldest = 1
        orders: list[Order]
        others: list[Open]
        if is_new:
            audit: list[str]

        @command
        def order(self, part: str) -> None:
            line = Line(1)
            if part == "Line.tags":
                line.tags.append("red")
            if part == "Shop.audit":
                self.audit.append(part)
            self.orders.append(Order(lines=[line], fee=Decimal(part == "Order.fee")))
            if part == "Order.sizes":
                self.orders[-1].sizes.append(2)
            self.others.append(Open(note=part) if part == "Open.note" else Open())

    return Shop


def values_of(shop):
    lines = [order.lines[0] for order in shop.orders]
    return {
        "Shop.audit": list(shop.audit),
        "Line.tags": [list(line.tags) for line in lines],
        "Order.sizes": [list(order.sizes) for order in shop.orders],
        "Order.fee": [order.fee for order in shop.orders],
        "Open.note": [other.note for other in shop.others],
    }


@pytest.mark.parametrize("seed", some_quick(list(range(12)), every=4))
async def test_the_names_are_those_that_the_activation_changes(seed):
    shop = release(is_new=True)
    fsm = TypedFSM(shop, ClusterState)
    filled = FilledParts("n1", fsm)

    def apply(entry):
        fsm.apply(Log(fsm.history.index + 1, 1, LogType.COMMAND, entry))

    apply(TypedFSM(release(is_new=False), ClusterState).activation())
    parts = random.Random(seed).sample(PARTS, seed % 6)
    for part in ["nothing", *parts]:
        apply(fsm.encode(shop.order, (part,), {})[1])
        names = await filled.search()
    before = values_of(fsm.application)
    apply(fsm.activation())
    after = values_of(fsm.application)
    changed = {part for part in PARTS if before[part] != after[part]}
    assert set(names) == changed == set(parts) - {"Open.note"}
    assert filled.names == await filled.search() == []


async def test_commands_run_during_a_search_and_the_next_search_sees_them():
    shop = release(is_new=True)
    fsm = TypedFSM(shop, ClusterState)
    filled = FilledParts("n1", fsm)
    fsm.apply(
        Log(1, 1, LogType.COMMAND, TypedFSM(release(is_new=False), ClusterState).activation())
    )
    search = asyncio.create_task(filled.search())
    await asyncio.sleep(0)
    assert not search.done()
    fsm.apply(Log(2, 1, LogType.COMMAND, fsm.encode(shop.order, ("Shop.audit",), {})[1]))
    await search
    assert await filled.search() == ["Shop.audit"]
