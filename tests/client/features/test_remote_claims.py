"""Many locks and many waiters of clients: few entries, the right order, and the limit."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
from fastapi import FastAPI

from harness.servers.in_process import address_of, loopback_listener, served
from harness.servers.typed_nodes import Empty, TypedNodes
from harness.waiting import until
from rafthttp import AsyncClient, Node, Outcome, OverloadedError, RaftError, ShutdownError
from rafthttp.client.features import remote_claims
from rafthttp.features.locks import claims, client_locks
from rafthttp.features.locks.client_locks import ClientLocks
from rafthttp.features.locks.requests import Wait


@asynccontextmanager
async def node_and_client():
    listener = loopback_listener()
    node = Node(Empty, address=address_of(listener))
    async with (
        served(node.mount(FastAPI()), listener),
        AsyncClient([node.address], timeout=60) as client,
    ):
        yield node, client


def state(node):
    return node._typed.cluster.state


async def take(who, name, served):
    async with who.lock(name, ttl=600):
        served.append(name)


@pytest.mark.wide
async def test_waiters_write_nothing_while_they_wait_and_are_served_in_order(monkeypatch):
    async def wait(number):
        async with client.lock("x", ttl=600):
            order.append(number)

    async def count(self, *arguments):
        answers.append(await real(self, *arguments))
        return answers[-1]

    order, answers, real = [], [], ClientLocks._wait
    monkeypatch.setattr(ClientLocks, "_wait", count)
    async with node_and_client() as (node, client):
        # Not earlier: the first member of a process keeps this limit in its decoder for good.
        monkeypatch.setattr(remote_claims.messages, "WAIT_SECONDS_MAX", 0.01)
        async with asyncio.TaskGroup() as group, node.lock("x", ttl=600):
            for number in range(120):
                group.create_task(wait(number))
            await until(lambda: len(state(node).claims) == 121)
            index = node._typed.cluster.applied_index
            answers.clear()
            await until(lambda: len(answers) > 3)
            assert max(one.renewed for one in state(node).claims.values()) <= index
        assert order == list(range(120))


@pytest.mark.slow
async def test_a_client_waits_for_more_locks_than_it_has_connections(monkeypatch):
    monkeypatch.setattr(remote_claims, "_WAITING_MAX", 2)
    names, served = [str(number) for number in range(5)], []
    async with node_and_client() as (node, client), asyncio.TaskGroup() as group:
        blocks = [node.lock(name, ttl=600) for name in names]
        for count, (name, block) in enumerate(zip(names, blocks, strict=True), start=1):
            await block.__aenter__()
            group.create_task(take(client, name, served))
            await until(lambda count=count: len(state(node).claims) == 2 * count)
        for count, block in enumerate(reversed(blocks), start=1):
            await block.__aexit__(None)
            await until(lambda count=count: len(served) == count)
    assert served == names[::-1]


async def test_a_claim_far_back_in_its_queue_does_not_wait_at_a_member(monkeypatch):
    monkeypatch.setattr(client_locks, "_NEAR", 1)
    async with Node(Empty) as node, asyncio.TaskGroup() as group, node.lock("x", ttl=600):
        for _ in range(2):
            group.create_task(take(node, "x", []))
        await until(lambda: len(state(node).claims) == 3)
        locks, (first, near, far) = ClientLocks(node._typed.cluster), state(node).queues["x"]
        assert await locks.answer(Wait([far], 2), 60, "client") == ([], [], 0.25)
        assert await locks.answer(Wait([near, far], 0.001), 60, "client") == ([], [], 0)
        assert await locks.answer(Wait([first, near, 1], 2), 60, "client") == ([first], [1], 0)


@pytest.mark.slow
async def test_a_member_that_is_cut_off_answers_a_waiter_with_an_error(tmp_path):
    async with TypedNodes(tmp_path, Empty, 2) as nodes:
        await nodes.running[0].read()
        await nodes.stop(1)
        with pytest.raises(RaftError):
            await ClientLocks(nodes.running[0]._typed.cluster).answer(Wait([10**6], 0), 0.1, "c")


@pytest.mark.slow
async def test_claims_beyond_the_limit_are_refused_at_once(monkeypatch):
    monkeypatch.setattr(claims, "CLAIMS_MAX", 3)
    async with node_and_client() as (node, client):
        async with AsyncExitStack() as stack:
            for name, who in zip("abc", (node, node, client), strict=True):
                await stack.enter_async_context(who.lock(name, ttl=600))
            for who in (node, client):
                for count in (1, 5):
                    tasks = [take(who, "a", []) for _ in range(count)]
                    for error in await asyncio.gather(*tasks, return_exceptions=True):
                        assert isinstance(error, OverloadedError)
                        assert "there are 3 holders and waiters of locks" in str(error)
                        assert error.outcome is Outcome.DEFINITE
        await until(lambda: not state(node).claims)
        await take(client, "a", [])


async def test_a_client_that_is_closed_gives_up_its_places():
    async with node_and_client() as (node, client), node.lock("x", ttl=600):
        waiter = asyncio.create_task(take(client, "x", []))
        await until(lambda: len(state(node).claims) == 2)
        await client.close()
        with pytest.raises(ShutdownError):
            await waiter
        await until(lambda: len(state(node).claims) == 1, "the release, long before the ttl")


async def test_a_lock_of_a_client_is_also_a_decorator():
    async with node_and_client() as (node, client):

        @client.lock("x", ttl=600)
        async def work():
            return list(state(node).queues)

        assert [await work(), await work()] == [["x"], ["x"]]


@pytest.mark.slow
async def test_a_hand_over_does_not_ask_about_all_other_locks_again(monkeypatch):
    async def count(self, claims, fences, *arguments):
        sizes.append(len(fences))
        return await real(self, claims, fences, *arguments)

    names, served, sizes, real = [str(one) for one in range(20)], [], [], ClientLocks._wait
    monkeypatch.setattr(ClientLocks, "_wait", count)
    monkeypatch.setattr(remote_claims, "_GROUP_MIN", 4)
    async with node_and_client() as (node, client):
        async with asyncio.TaskGroup() as group, AsyncExitStack() as stack:
            for name in names:
                await stack.enter_async_context(node.lock(name, ttl=600))
            for name in names:
                group.create_task(take(client, name, served))
            await until(lambda: sum(sizes) >= len(names))
        assert sorted(served) == sorted(names)
        assert max(sizes) <= 4  # a request leaves with the claims that have come by then
