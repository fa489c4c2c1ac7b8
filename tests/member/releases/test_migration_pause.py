"""During a pause, old processes read, new ones are ready and serve nothing, and features go on."""

import asyncio
import dataclasses
import time
from decimal import Decimal

import pytest

from harness.servers.deployments import deploy, until_detail
from harness.servers.typed_nodes import TypedNodes
from harness.state.linked_copies import LinkedHost
from harness.state.paused_shops import CentShop, EuroShop
from harness.waiting import TIMEOUT_SECONDS, until
from rafthttp import AsyncClient, Node, Outcome, PausedError, RaftError, migration
from rafthttp.features.cluster_state import ClusterState
from rafthttp.raft.errors import OverloadedError


class Failing(CentShop):
    version = 2

    @migration(version=2)
    def fail(self) -> None:
        raise ValueError


class Slow(CentShop):
    version = 2

    @migration(version=2)
    def add_tax(self) -> None:
        time.sleep(0.6)
        self.orders[0].price += 45


async def patiently(function, *arguments):
    """Repeat a call that may be repeated, until no election is in its way."""
    async with asyncio.timeout(TIMEOUT_SECONDS):
        while True:
            try:
                return await function(*arguments)
            except OverloadedError:
                raise
            except RaftError:
                await asyncio.sleep(0.05)


async def pause_with_an_order(node):
    await patiently(node.call_once, "first", CentShop.add, 450)
    await patiently(node._typed.calls.call, ClusterState.begin_pause, (), {})


async def until_paused(nodes):
    await until(
        lambda: all(node._typed.fsm.is_paused for node in nodes.running.values()), "a pause"
    )


async def until_active(nodes):
    copies = [node._typed.fsm for node in nodes.running.values()]
    await until(lambda: not any(fsm.rules.differ for fsm in copies), "the activation")


@pytest.mark.wide
async def test_old_and_new_members_run_side_by_side_until_the_activation(tmp_path, monkeypatch):
    monkeypatch.setenv("RAFTHTTP_SECRET_FILE", str(tmp_path / "secret"))
    async with TypedNodes(tmp_path, CentShop) as nodes, LinkedHost() as host:
        old = nodes.running[2]
        await pause_with_an_order(old)
        await until_paused(nodes)
        await deploy(nodes, EuroShop, 0, 1)
        new = await host.start(nodes.running[0])
        worker = await host.add(EuroShop)
        await until_paused(nodes)

        assert await patiently(old.call, CentShop.total) == 450
        assert await patiently(old.call_once, "first", CentShop.add, 450) == 1
        async with AsyncClient([new.address], timeout=TIMEOUT_SECONDS) as client:
            for refused in [
                (old.call, CentShop.add, 100),
                (new.call, EuroShop.add, Decimal(1)),
                (new.call, EuroShop.total),
                (new.read,),
                (new.linearizable,),
                (worker.call, EuroShop.add, Decimal(1)),
                (worker.call, EuroShop.total),
                (client.call, CentShop.add, 100),
                (client.call, CentShop.total),
                (client.call, EuroShop.add, Decimal(1)),
                (client.call, EuroShop.total),
            ]:
                with pytest.raises(OverloadedError, match="paused for a release"):
                    await patiently(*refused)
        with pytest.raises(PausedError) as raised:
            _ = new.state
        assert raised.value.outcome is Outcome.DEFINITE
        assert new._runner.parts().copy.guard.why_not_ready() is None

        cache = new.cache
        await patiently(cache.set, "key", b"value")
        assert await patiently(cache.get, "key") == b"value"

        await deploy(nodes, EuroShop, 2)
        await until_active(nodes)
        assert await patiently(new.call_once, "second", EuroShop.add, Decimal(1)) == 2
        assert await patiently(worker.call, EuroShop.total) == Decimal("5.50")


@pytest.mark.wide
async def test_a_failed_trial_leaves_the_pause_and_the_way_back(tmp_path):
    async with TypedNodes(tmp_path, CentShop) as nodes:
        await pause_with_an_order(nodes.running[0])
        await until_paused(nodes)
        await deploy(nodes, Failing)
        await until_detail(nodes.running[0], "its trial has failed")
        with pytest.raises(PausedError):
            await patiently(nodes.running[0].read)
        await deploy(nodes, CentShop)
        assert await patiently(nodes.running[0].call, CentShop.total) == 450
        with pytest.raises(OverloadedError, match="paused for a release"):
            await patiently(nodes.running[0].call, CentShop.add, 100)


@pytest.mark.wide
async def test_a_migration_that_outlasts_the_timeout_needs_no_operator(tmp_path):
    def shorten_timeout(_, node):
        node._runner.arguments = dataclasses.replace(node._runner.arguments, call_timeout=1.0)

    async with TypedNodes(tmp_path, CentShop, declare=shorten_timeout) as nodes:
        await pause_with_an_order(nodes.running[0])
        await until_paused(nodes)
        await deploy(nodes, Slow)
        await until_active(nodes)
        assert await patiently(nodes.running[0].call, Slow.total) == 495


@pytest.mark.wide
@pytest.mark.parametrize("first_use", ["command", "read"])
async def test_the_first_use_of_a_single_member_activates_its_release(tmp_path, first_use):
    async with Node(CentShop, data_dir=tmp_path) as node:
        await pause_with_an_order(node)
    async with Node(EuroShop, data_dir=tmp_path, call_timeout=TIMEOUT_SECONDS) as node:
        if first_use == "command":
            assert await node.call(EuroShop.add, Decimal(1)) == 2
        assert (await node.read()).orders[0].price == Decimal("4.50")
