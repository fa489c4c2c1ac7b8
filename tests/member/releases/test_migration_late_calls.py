"""Calls that were encoded before an activation and a change of leader are applied once."""

import asyncio

import pytest

from harness.servers.deployments import deploy
from harness.servers.typed_nodes import TypedNodes
from harness.state.linked_copies import LinkedHost
from harness.state.split_shops import releases
from harness.waiting import TIMEOUT_SECONDS, until
from rafthttp import AsyncClient

OLD, NEW, _ = releases()


def delay_entries(calls, waiting, may_go_on):
    replicate = calls.replicate

    async def replicate_later(entry, *request):
        if b"Ann Lee" in entry:
            waiting.append(entry)
            await may_go_on.wait()
        return await replicate(entry, *request)

    calls.replicate = replicate_later


@pytest.mark.wide
async def test_a_node_a_worker_and_clients_of_both_releases_make_one_plain_call(
    tmp_path, monkeypatch
):
    async with TypedNodes(tmp_path, OLD.shop) as nodes, LinkedHost() as host:
        await nodes.running[0].call(OLD.shop.add, OLD.ann)
        leader = nodes.leader
        followers = [number for number in nodes.running if number != leader]
        await deploy(nodes, NEW.shop, *followers)
        node = await host.start(nodes.running[followers[0]])
        worker = await host.add(NEW.shop)
        waiting = []
        may_go_on = asyncio.Event()
        for calls in (node._typed.calls, worker.typed.calls):
            delay_entries(calls, waiting, may_go_on)
        monkeypatch.setenv("RAFTHTTP_SECRET_FILE", str(tmp_path / "secret"))
        async with AsyncClient([node.address], timeout=TIMEOUT_SECONDS) as client:
            answers = asyncio.gather(
                node._typed.calls.call(NEW.shop.add, [NEW.ann], {}, TIMEOUT_SECONDS),
                worker.call(NEW.shop.add, NEW.ann),
                client.call(NEW.shop.add, NEW.ann),
                client.call_once("key", OLD.shop.add, OLD.ann),
            )
            await until(lambda: len(waiting) >= 4, "all calls have the earlier shape")
            await deploy(nodes, NEW.shop, leader)
            await until(lambda: not node._typed.fsm.rules.differ, "the activation")
            may_go_on.set()
            assert await answers == [NEW.ann, NEW.ann, NEW.ann, OLD.ann]
        for member in nodes.running.values():
            assert (await member.read()).guests == [NEW.ann] * 5
        await host.assert_equal(worker)
