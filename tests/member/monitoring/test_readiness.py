"""The readiness of real members."""

import asyncio
import threading
from contextlib import asynccontextmanager

import pytest

from harness.servers.typed_nodes import EmptyFSM, TypedNodes
from harness.state.shop_releases import why_not_ready
from harness.waiting import until
from rafthttp import StateMachine
from rafthttp.member.monitoring import verdicts

pytestmark = pytest.mark.slow


class Gated(EmptyFSM):
    blocking = True

    def __init__(self):
        self.gate = threading.Event()
        self.has_begun = False

    def apply(self, log):
        self.has_begun = True
        self.gate.wait(60)


@asynccontextmanager
async def in_command(tmp_path):
    fsms = [Gated() for _ in range(3)]
    nodes = TypedNodes(tmp_path, Gated)
    try:
        for number, fsm in enumerate(fsms):
            await nodes.start(number, fsm)
        for node in nodes.running.values():
            await node.read_index(timeout=30)
        call = asyncio.ensure_future(nodes.running[0].apply(b"slow"))
        await until(lambda: all(fsm.has_begun for fsm in fsms))
        call.cancel()
        yield nodes, fsms
    finally:
        for fsm in fsms:
            fsm.gate.set()
        await nodes.close()


async def finish(nodes, fsms, number):
    fsms[number].gate.set()
    await nodes.running[number].read_index()


async def probe_until(node, is_expected):
    async with asyncio.timeout(30):
        while True:
            reason = await why_not_ready(node)
            if is_expected(reason):
                return reason
            await asyncio.sleep(0.05)


def is_ready(reason):
    return reason is None


@pytest.mark.wide
async def test_a_member_is_not_ready_while_it_stays_behind_another(tmp_path, monkeypatch):
    async with in_command(tmp_path) as (nodes, fsms):
        monkeypatch.setattr(verdicts, "LAG_SECONDS", 0.5)
        for node in nodes.running.values():
            await probe_until(node, is_ready)
        await finish(nodes, fsms, 0)
        reason = await probe_until(nodes.running[2], lambda text: "has been applying" in str(text))
        assert reason.startswith("n3 is not up to date yet")
        await finish(nodes, fsms, 2)
        await probe_until(nodes.running[2], is_ready)


async def test_a_member_in_a_long_command_needs_a_quorum(tmp_path):
    async with in_command(tmp_path) as (nodes, fsms):
        await finish(nodes, fsms, 0)
        await finish(nodes, fsms, 1)
        await nodes.stop(0)
        await nodes.stop(1)
        await until(lambda: nodes.running[2].leader is None)
        assert "knows no leader" in await why_not_ready(nodes.running[2])


class Shop(StateMachine):
    name: str = "one"


class OtherShop(StateMachine):
    name: str = "other"
    count: int = 0


@pytest.mark.wide
async def test_founders_with_different_programs_are_not_ready(tmp_path):
    nodes = TypedNodes(tmp_path, Shop)
    try:
        for number, program in enumerate((Shop, Shop, OtherShop)):
            await nodes.start(number, program)
        for node in nodes.running.values():
            await probe_until(node, lambda text: "no program is active yet" in str(text))
        assert not (await nodes.running[0].overview()).healthy
        await nodes.stop(2)
        await nodes.start(2, Shop)
        for node in nodes.running.values():
            await probe_until(node, is_ready)
    finally:
        await nodes.close()
