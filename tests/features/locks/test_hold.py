"""Arguments of a lock that are refused at once, and code that would wait for its own lock."""

import asyncio
import contextvars
import enum
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager, contextmanager
from datetime import timedelta

import pytest
from fastapi import FastAPI

from harness.servers.in_process import address_of, loopback_listener, served
from harness.servers.typed_nodes import Empty
from harness.waiting import until
from rafthttp import AsyncClient, Client, ConfigError, Node, TimedOutError
from rafthttp.features.locks.hold import LockHold

NESTED = "holds the lock x already, and would wait for itself"


@asynccontextmanager
async def serving_node():
    listener = loopback_listener()
    node = Node(Empty, address=address_of(listener))
    async with served(node.mount(FastAPI()), listener):
        yield node


def claims(node):
    return node._typed.cluster.state.claims


async def take(who, name="x", **options):
    async with who.lock(name, **options) as lock:
        return lock


@pytest.mark.parametrize(
    ("name", "error", "text"),
    [
        (7, TypeError, "must be a str .* not int"),
        (b"x", TypeError, "not bytes"),
        (None, TypeError, "not NoneType"),
        (uuid.UUID(int=1), TypeError, "not UUID"),
        ("\n" * 1025, ConfigError, r"^the name of the lock (\\n){40}… has 1,025 characters"),
        ("\ud800", ConfigError, "no valid Unicode"),
    ],
    ids=["int", "bytes", "none", "uuid", "long", "surrogate"],
)
async def test_a_wrong_name_is_refused_before_anything_is_sent(name, error, text):
    async with Node(Empty) as node:
        with pytest.raises(error, match=text):
            node.lock(name)
    with pytest.raises(error, match=text):
        await take(AsyncClient(), name)
    with pytest.raises(error, match=text), Client().lock(name):
        pass


async def test_names_may_be_long_or_members_of_an_enum():
    names = enum.Enum("Names", {"REPORT": "report"}, type=str)
    async with serving_node() as node, AsyncClient([node.address]) as client:
        for who in (node, client):
            assert (await take(who, "🔒" * 1024)).name == "🔒" * 1024
            assert repr((await take(who, names.REPORT)).name) == "'report'"


def test_durations_are_seconds_or_timedeltas():
    hold = LockHold("x", timedelta(minutes=1), timedelta(milliseconds=500))
    assert (hold.ttl, hold.timeout) == (60, 0.5)
    with pytest.raises(ConfigError, match="ttl is 'long'; it must be a number of seconds"):
        LockHold("x", "long", None)
    with pytest.raises(ConfigError, match="timeout is nan"):
        LockHold("x", 1, float("nan"))


@pytest.mark.slow
async def test_a_task_that_asks_for_its_own_lock_gets_an_error_and_keeps_the_lock():
    async with serving_node() as node, AsyncClient([node.address]) as client:
        for outer in (node, client):
            async with outer.lock("x", ttl=600) as lock, outer.lock("between", ttl=600):
                for inner in (node, client):
                    with pytest.raises(RuntimeError, match=NESTED):
                        await take(inner)
                    with pytest.raises(TimedOutError):
                        await take(inner, timeout=0)
                await until(lambda: len(claims(node)) == 2, "the refused claims are released")
                assert not lock.lost


@pytest.mark.slow
async def test_a_thread_that_asks_for_its_own_lock_gets_an_error():
    def ask():
        with pytest.raises(RuntimeError, match=NESTED), client.lock("x"):
            pass

    @contextmanager
    def guard():
        with ExitStack() as stack:
            yield stack.enter_context(client.lock("x", ttl=600))

    def hold_and_ask():
        client.lock("x", ttl=600)(ask)()
        with guard():
            ask()
            with pytest.raises(RuntimeError, match=NESTED):
                asyncio.run(take(other))

    async with serving_node() as node, AsyncClient([node.address]) as other:
        with Client([node.address]) as client:
            await asyncio.to_thread(hold_and_ask)
            async with node.lock("x", ttl=600) as lock:
                await lock.to_thread(ask)


async def test_a_task_that_a_block_has_started_waits_and_is_logged(caplog):
    async with Node(Empty) as node:
        async with node.lock("x", ttl=600):
            child = asyncio.create_task(take(node, ttl=0.5))
            await until(lambda: "held by the block that started it" in caplog.text)
        assert (await child).name == "x"


@pytest.mark.slow
async def test_a_task_that_would_block_the_event_loop_of_the_holder_gets_an_error():
    async def view(client):
        with client.lock("x", ttl=600):
            await asyncio.sleep(0)

    async def two_views():
        with Client([node.address]) as client:
            return await asyncio.gather(view(client), view(client), return_exceptions=True)

    async with serving_node() as node:
        first, second = await asyncio.to_thread(asyncio.run, two_views())
    assert first is None
    assert NESTED in str(second)


async def test_a_task_that_a_thread_starts_without_waiting_for_it_may_wait_for_the_lock():
    loop = asyncio.get_running_loop()
    async with Node(Empty) as node:
        async with node.lock("x", ttl=600) as lock:
            later = await lock.to_thread(asyncio.run_coroutine_threadsafe, take(node), loop)
            await until(lambda: len(claims(node)) == 2)
            await node.read()
        assert (await asyncio.wrap_future(later)).fence > lock.fence


@pytest.mark.slow
@pytest.mark.parametrize("has_context", [True, False])
async def test_a_thread_of_a_pool_may_wait_for_a_lock_that_it_took_for_another_request(has_context):
    """FastAPI enters and leaves a dependency on threads of a pool, in the request's context."""

    def run(function, *args):
        context = [contextvars.copy_context().run] if has_context else []
        return asyncio.wrap_future(pool.submit(*context, function, *args))

    async with serving_node() as node:
        with Client([node.address]) as client, ThreadPoolExecutor(1) as pool:
            first, second = client.lock("x", ttl=600), client.lock("x", ttl=600)
            await run(first.__enter__)
            waiting = run(second.__enter__)
            await until(lambda: len(claims(node)) == 2)
            await asyncio.to_thread(first.__exit__, None, None, None)
            assert not (await waiting).lost
            await run(second.__exit__, None, None, None)


@pytest.mark.slow
async def test_the_same_name_in_another_cluster_is_another_lock():
    async with Node(Empty) as one, Node(Empty) as two:
        await take(two, "so that the fences differ")
        taken = await asyncio.create_task(two.lock("x", ttl=600).__aenter__())

        async def release():
            await until(lambda: len(claims(two)) == 2)
            await two.read()
            two._runner.running.features.by_name["locks"].keeper.give_back(taken._hold)

        async with one.lock("x", ttl=600), asyncio.TaskGroup() as group:
            group.create_task(release())
            assert (await take(two)).fence > taken.fence


def test_locks_that_are_given_back_in_their_order_leave_nothing_behind():
    def walk():
        last = LockHold("0", 1, None)
        last.enter()
        for number in range(1, 100):
            hold = LockHold(str(number), 1, None)
            hold.enter()
            last.leave()
            last = hold
        return last

    assert contextvars.copy_context().run(walk)._outer._outer is None
