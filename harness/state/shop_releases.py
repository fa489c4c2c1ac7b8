"""Releases of one small application with the usual mistakes, and what tests do to them."""

from collections.abc import Callable
from typing import Any

import pytest
from pydantic import BaseModel, Field

from harness.servers.typed_nodes import TypedNodes
from harness.waiting import until
from rafthttp import Node, StateMachine, command
from rafthttp.member import agreement
from rafthttp.member.copies.reports import CopyCondition


def release(
    limit: int = 100,
    fee: int = 0,
    refusal: type[Exception] = ValueError,
    receipt: Callable[[int], Any] = lambda count: count,
) -> Any:
    """Return the class `Shop`. All releases have the same types, and none has a `version`."""

    class Order(BaseModel):
        count: int = Field(le=limit)

    class Shop(StateMachine):
        orders: dict[str, Order]
        balances: list[int]

        @command
        def order(self, name: str, count: int) -> Any:
            if name in self.orders:
                raise refusal(name)
            self.orders[name] = Order(count=count)
            return receipt(count)

        @command
        def open_accounts(self, count: int) -> None:
            self.balances += [100] * count

        @command
        def pay(self, account: int, amount: int) -> None:
            self.balances[account] -= amount + fee

    return Shop


def compare_often(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let leaders compare the copies every 50 ms."""
    monkeypatch.setattr(agreement, "_PAUSE_SECONDS", 0.05)


async def call(node: Node[Any], name: str, *args: Any) -> Any:
    """Call a command of the release that a node runs."""
    return await node.call(getattr(type(node._given.state), name), *args)


async def orders(node: Node[Any]) -> list[str]:
    """Return the names of the orders, by a linearizable read."""
    return list((await node.read()).orders)


async def crash(nodes: TypedNodes[Any], *numbers: int) -> None:
    """Stop nodes without a snapshot. Like an idle member, each has stored its last checkpoint."""
    for number in numbers:
        await nodes.running[number].read()
    for number in numbers:
        await nodes.running[number].raft.shutdown()
    for number in numbers:
        await nodes.stop(number)


def condition(node: Node[Any]) -> CopyCondition:
    """Return whether a node uses its copy."""
    copy = node._runner.parts().copy
    assert copy is not None
    return copy.guard.condition


async def until_withheld(node: Node[Any], why: CopyCondition = CopyCondition.DIFFERS) -> None:
    """Wait until a node withholds its copy."""
    await until(lambda: condition(node) is why, f"{node.id} withholds its copy")


async def why_not_ready(node: Node[Any]) -> str | None:
    """Return the text of the readiness probe, or None if it passes."""
    obstacle = await node._runner.parts().obstacle(must_be_ready=True)
    return None if obstacle is None else obstacle.text


def snapshot_index(node: Node[Any]) -> Any:
    """Return the index of a node's newest snapshot."""
    return node.raft.stats()["last_snapshot_index"]
