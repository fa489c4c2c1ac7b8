"""A command that is slow on all members leaves them ready."""

import asyncio
import threading
from contextlib import asynccontextmanager

import pytest

from harness.servers.typed_nodes import EmptyFSM, TypedNodes
from harness.state.shop_releases import why_not_ready
from harness.waiting import until
from rafthttp.member.monitoring import apply_lag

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


async def test_only_a_member_that_stays_behind_alone_is_not_ready(tmp_path, monkeypatch):
    async with in_command(tmp_path) as (nodes, fsms):
        members = nodes.running.values()
        monkeypatch.setattr(apply_lag, "STALLED_SECONDS", 0)
        assert await asyncio.gather(*map(why_not_ready, members)) == [None] * 3
        await finish(nodes, fsms, 0)
        assert await asyncio.gather(*map(why_not_ready, members)) == [None] * 3
        await finish(nodes, fsms, 1)
        with monkeypatch.context() as patch:
            patch.setattr(apply_lag, "STALLED_SECONDS", 600)
            assert await why_not_ready(nodes.running[2]) is None
        assert "is not up to date yet" in await why_not_ready(nodes.running[2])
        await finish(nodes, fsms, 2)
        assert await why_not_ready(nodes.running[2]) is None


async def test_a_member_that_was_never_ready_must_catch_up_and_needs_a_quorum(tmp_path):
    async with in_command(tmp_path) as (nodes, fsms):
        assert await why_not_ready(nodes.running[2]) is None
        await finish(nodes, fsms, 0)
        assert "is not up to date yet" in await why_not_ready(nodes.running[1])
        await finish(nodes, fsms, 1)
        await nodes.stop(0)
        await nodes.stop(1)
        await until(lambda: nodes.running[2].leader is None)
        assert "knows no leader" in await why_not_ready(nodes.running[2])
