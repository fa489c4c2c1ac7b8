"""`Lock.to_thread`: a lock is kept until its thread has returned."""

import asyncio
import sys
import threading
from contextlib import asynccontextmanager
from contextvars import ContextVar

import pytest
from fastapi import FastAPI

from harness.servers.in_process import address_of, loopback_listener, served
from harness.servers.typed_nodes import Empty
from harness.waiting import TIMEOUT_SECONDS, until
from rafthttp import AsyncClient, Lock, LockLostError, Node, TimedOutError
from rafthttp.features.locks import keeper as lock_keeper


class Work:
    """Blocking work that a test ends."""

    def __init__(self):
        self.lock = None
        self.may_end = threading.Event()

    def run(self, lock):
        self.lock = lock
        assert self.may_end.wait(TIMEOUT_SECONDS)

    async def start(self, who, function=None, ttl=600):
        async def block():
            async with who.lock("x", ttl=ttl) as lock:
                await lock.to_thread(function or self.run, lock)

        task = asyncio.create_task(block())
        await until(lambda: self.lock is not None)
        return task


@asynccontextmanager
async def node_and(kind):
    listener = loopback_listener()
    node = Node(Empty, address=address_of(listener))
    async with served(node.mount(FastAPI()), listener), AsyncClient([node.address]) as client:
        yield node, node if kind == "node" else client


def claims(node):
    return node._typed.cluster.state.claims


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["node", "client"])
async def test_a_cancelled_block_keeps_its_lock_until_its_thread_has_returned(kind):
    async with node_and(kind) as (node, who):
        work = Work()
        block = await work.start(who)
        assert not work.lock.cancelled
        block.cancel()
        await asyncio.wait({block})
        assert (work.lock.cancelled, work.lock.lost) == (True, False)
        with pytest.raises(TimedOutError):
            await node.lock("x", timeout=0).__aenter__()
        work.may_end.set()
        await until(lambda: not claims(node), "the release, long before the ttl")
        assert work.lock.lost


@pytest.mark.slow
async def test_a_node_that_stops_renews_the_lock_of_a_thread_and_waits(monkeypatch, caplog):
    monkeypatch.setattr(lock_keeper, "_CLOSE_SECONDS", 0.01)
    async with Node(Empty) as node:
        work = Work()
        block = await work.start(node, ttl=3)
        stopping = asyncio.create_task(node.stop(hand_over=60))
        with pytest.raises(LockLostError, match="its node stopped"):
            await block
        (claim,) = claims(node).values()
        renewed = claim.renewed
        await until(lambda: claim.renewed > renewed + 1, "two renewals")
        assert "cannot stop yet: a thread still works under the lock x" in caplog.text
        assert work.lock.lost, "a loop that checks only this must end, too"
        assert not stopping.done()
        work.may_end.set()
        await stopping
        assert not claims(node)


@pytest.mark.slow
async def test_a_client_that_is_closed_waits_for_a_thread_and_releases_its_lock():
    async with node_and("client") as (node, client):
        work = Work()
        block = await work.start(client)
        closing = asyncio.create_task(client.close())
        with pytest.raises(LockLostError):
            await block
        assert claims(node)
        assert not closing.done()
        work.may_end.set()
        await closing
        await until(lambda: not claims(node), "the release, long before the ttl")


@pytest.mark.usefixtures("both_modes")
async def test_a_thread_gets_arguments_and_context_and_gives_its_result_or_error():
    user = ContextVar("user")
    user.set("ann")
    async with Node(Empty) as node, node.lock("x") as held:
        for lock in (held, Lock("in a unit test", 1)):
            assert await lock.to_thread(lambda a, function: (a, function), 1, function=2) == (1, 2)
            assert await lock.to_thread(user.get) == "ann"
            with pytest.raises(SystemExit):
                await lock.to_thread(sys.exit, 1)
            with pytest.raises(RuntimeError, match="StopIteration"):
                await lock.to_thread(next, iter(()))
            with pytest.raises(TypeError, match="plain def"):
                await lock.to_thread(asyncio.sleep, 0)
            assert not lock.cancelled


async def test_the_error_of_a_thread_whose_caller_was_cancelled_is_logged(caplog):
    def fail(lock):
        work.run(lock)
        raise KeyError("late")

    async with Node(Empty) as node:
        work = Work()
        block = await work.start(node, fail)
        block.cancel()
        work.may_end.set()
        await until(lambda: "KeyError: 'late'" in caplog.text)


async def test_no_thread_starts_without_the_lock():
    async with Node(Empty) as node:
        async with node.lock("x") as lock:
            pass
        with pytest.raises(LockLostError, match="no thread was started"):
            await lock.to_thread(pytest.fail)


@pytest.mark.slow
async def test_more_threads_than_the_executor_has_work_at_once():
    barrier = threading.Barrier(40, timeout=TIMEOUT_SECONDS)

    async def meet(name):
        async with node.lock(name, ttl=600) as lock:
            return await lock.to_thread(barrier.wait)

    async with Node(Empty) as node:
        assert len(set(await asyncio.gather(*(meet(str(one)) for one in range(40))))) == 40


@pytest.mark.usefixtures("both_modes")
async def test_a_thread_reaches_its_node():
    async with Node(Empty) as node, node.lock("x", ttl=600) as lock:
        assert isinstance(await lock.to_thread(lambda: lock.from_thread(node.read())), Empty)


@pytest.mark.usefixtures("both_modes")
async def test_a_thread_that_asks_for_its_own_lock_is_refused():
    async def nested():
        async with node.lock("x"):
            pass

    async with Node(Empty) as node, node.lock("x", ttl=600) as lock:
        with pytest.raises(RuntimeError, match="would wait for itself"):
            await lock.to_thread(lambda: lock.from_thread(nested()))


@pytest.mark.usefixtures("both_modes")
async def test_from_thread_is_refused_on_the_event_loop():
    async with Node(Empty) as node, node.lock("x", ttl=600) as lock:
        with pytest.raises(RuntimeError, match="In an async def, await the call"):
            lock.from_thread(node.read())


@pytest.mark.usefixtures("both_modes")
async def test_an_application_closes_what_it_opened_after_the_thread_of_a_cancelled_request():
    @asynccontextmanager
    async def lifespan(_):
        yield
        assert work.may_end.is_set()

    node, work = Node(Empty), Work()
    app = node.mount(FastAPI(lifespan=lifespan))
    async with app.router.lifespan_context(app):
        block = await work.start(node)
        block.cancel()
        await asyncio.wait({block})
        asyncio.get_running_loop().call_later(0.1, work.may_end.set)
