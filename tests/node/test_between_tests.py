"""`raft_in_memory` ends what a test has left of a node, and leaves the runs of fixtures alone."""

import asyncio
import gc
from contextlib import closing, contextmanager, suppress
from functools import partial
from logging import WARNING

import httpx
import pytest
from starlette.applications import Starlette
from starlette.responses import JSONResponse
from starlette.routing import Route

from harness.waiting import until
from rafthttp import ConfigError, Node, RaftHttpError, StateMachine, command
from rafthttp.host.role import ProcessRole, use_role
from rafthttp.node.runner import Runner
from rafthttp.raft.errors import ShutdownError
from rafthttp.testing.fixtures import raft_in_memory


class Seats(StateMachine):
    taken: list[str]

    @command
    def book(self, seat: str) -> int:
        self.taken.append(seat)
        return len(self.taken)


async def get(app, path=""):
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app)) as client:
        return (await client.get(f"http://shop/{path}")).json()


class Shop:
    """An application. Each of its ways to book returns the number of booked seats."""

    def __init__(self):
        self.node = Node(Seats)
        self.app = self.node.mount(Starlette(routes=[Route("/", self._view)]))

    async def _view(self, _request):
        return JSONResponse(await self.node.call(Seats.book, "A1"))

    async def by_request(self):
        return await get(self.app)

    async def in_block(self):
        async with self.node:
            return await self.node.call(Seats.book, "A1")

    async def without_stop(self):
        await self.node.start()
        return await self.node.call(Seats.book, "A1")


WAYS = [Shop.by_request, Shop.in_block, Shop.without_stop]


@pytest.fixture
def one_test(pytestconfig):
    return partial(contextmanager(raft_in_memory.__wrapped__), pytestconfig)


@pytest.fixture
def shop():
    return Shop()


@pytest.fixture
def shared_loop():
    with asyncio.Runner() as runner:
        yield runner


@pytest.mark.parametrize("first", WAYS)
@pytest.mark.parametrize("second", WAYS)
def test_a_test_is_empty_after_another_on_the_same_loop(one_test, shop, shared_loop, first, second):
    for way in (first, second):
        with one_test():
            assert shop.node.state.taken == []
            assert shared_loop.run(way(shop)) == 1
        assert not shop.node.process.is_active


@pytest.mark.parametrize("first", [Shop.by_request, Shop.in_block])
def test_a_test_is_empty_after_one_without_the_fixture(one_test, shop, shared_loop, first):
    assert shared_loop.run(first(shop)) == 1
    with one_test():
        assert asyncio.run(shop.by_request()) == 1


def test_the_state_of_a_test_outlasts_the_loop_of_each_request(one_test, shop, caplog):
    for _ in range(2):
        with one_test():
            assert [asyncio.run(shop.by_request()) for _ in range(3)] == [1, 2, 3]
            assert asyncio.run(shop.in_block()) == 4
            assert asyncio.run(shop.in_block()) == 1, "a stop ends the state"
    assert [record.message for record in caplog.records if record.levelno >= WARNING] == []


def test_a_further_request_runs_no_command_again_and_remembers_its_key(one_test):
    runs = []

    class Till(StateMachine):
        total: int = 0

        @command
        def pay(self) -> int:
            runs.append(self.entry.index)
            self.total += 1
            return self.total

    async def pay(request):
        return JSONResponse(await node.call_once(request.path_params["key"], Till.pay))

    with one_test():
        node = Node(Till)  # as in an application's factory
        app = node.mount(Starlette(routes=[Route("/{key}", pay)]))
        assert [asyncio.run(get(app, key)) for key in "abac"] == [1, 2, 1, 3]
    assert runs == sorted(set(runs))
    assert len(runs) == 3


def test_a_further_request_finds_its_lock_free_and_runs_only_its_own_task(one_test):
    node = Node(Seats)
    events = {}
    holders = []
    reminded = []

    @node.task
    async def remind(name: str):
        reminded.append(name)
        events["task"].set()
        await asyncio.Event().wait()  # so the loop ends before the acknowledgement

    async def hold_the_stage():
        async with node.lock("stage", ttl=3600):
            events["lock"].set()
            await asyncio.Event().wait()

    async def view(request):
        events.update(task=asyncio.Event(), lock=asyncio.Event())
        assert await node.lock_holder("stage") is None
        holders.append(asyncio.create_task(hold_the_stage()))
        await node.enqueue(remind, request.path_params["name"])
        await asyncio.gather(*(event.wait() for event in events.values()))
        return JSONResponse(reminded)

    app = node.mount(Starlette(routes=[Route("/{name}", view)]))
    with one_test():
        answers = [asyncio.run(get(app, name)) for name in ("ada", "bob", "cy")]
    assert answers == [["ada"], ["ada", "bob"], ["ada", "bob", "cy"]]


def test_without_the_fixture_each_loop_begins_with_an_empty_state(shop, caplog):
    with use_role(ProcessRole.TEST):
        assert [asyncio.run(shop.by_request()) for _ in range(2)] == [1, 1]
    assert "has started again with an empty state" in caplog.text


def test_a_node_is_stopped_although_another_loop_runs_on_the_thread(one_test, shop, shared_loop):
    async def end(test):
        test.__exit__(None, None, None)

    test = one_test()
    test.__enter__()
    shared_loop.run(shop.by_request())
    asyncio.run(end(test))
    assert not shop.node.process.is_active


def test_the_node_of_a_wider_fixture_keeps_running_with_its_state(one_test, shop, shared_loop):
    with use_role(ProcessRole.TEST):
        shared_loop.run(shop.node.start())
    for count in (1, 2):
        with one_test():
            assert shared_loop.run(shop.by_request()) == count
    shared_loop.run(shop.node.stop())


@pytest.mark.parametrize("earlier_ways", [[], *([way] for way in WAYS)])
def test_a_call_before_any_start_is_told_what_to_write(one_test, shop, shared_loop, earlier_ways):
    for way in earlier_ways:
        with one_test():
            shared_loop.run(way(shop))
    with one_test(), pytest.raises(ShutdownError, match="`async with node:`"):
        shared_loop.run(shop.node.call(Seats.book, "A1"))


def test_a_call_from_another_loop_than_the_fixtures_is_told_what_to_write(
    one_test, shop, shared_loop
):
    with one_test():
        shared_loop.run(shop.node.start())
        with pytest.raises(
            RuntimeError, match=r"another event loop.*ASGITransport.*loop_scope.*`with "
        ):
            asyncio.run(shop.node.call(Seats.book, "A1"))


def test_a_failed_start_is_not_reported_in_the_next_test(one_test, shop, shared_loop, monkeypatch):
    async def refuse(*_arguments):
        raise ConfigError("of the first test")

    with one_test(), monkeypatch.context() as patch:
        patch.setattr(Runner, "_start_for", refuse)
        with suppress(RaftHttpError, ValueError):  # the response need not be JSON
            shared_loop.run(shop.by_request())
        with pytest.raises(RaftHttpError, match="of the first test"):
            shared_loop.run(shop.node.call(Seats.book, "A1", timeout=0.01))
    with one_test(), pytest.raises(RaftHttpError) as raised:
        shared_loop.run(shop.node.call(Seats.book, "A1", timeout=0.01))
    assert "of the first test" not in str(raised.value)


@pytest.mark.wide
def test_a_test_is_empty_after_one_that_has_closed_its_loop_without_a_stop(one_test, shop):
    with one_test(), closing(asyncio.new_event_loop()) as loop:
        assert loop.run_until_complete(shop.without_stop()) == 1
    with one_test():
        assert asyncio.run(shop.in_block()) == 1
    gc.collect()  # or asyncio logs the tasks of the closed loop during another test


def test_tasks_run_after_a_test_that_has_left_a_lifespan_open(one_test, shop, shared_loop):
    greeted = []

    @shop.node.task
    async def greet() -> None:
        greeted.append(True)

    async def send_a_task():
        async with shop.node:
            await shop.node.enqueue(greet)
            await until(lambda: greeted)

    async def open_the_lifespan():
        events = asyncio.Queue()
        replies = asyncio.Queue()
        events.put_nowait({"type": "lifespan.startup"})
        lifespan = asyncio.create_task(shop.app({"type": "lifespan"}, events.get, replies.put))
        assert await replies.get() == {"type": "lifespan.startup.complete"}
        return lifespan

    with one_test():
        left_open = shared_loop.run(open_the_lifespan())
    with one_test():
        shared_loop.run(send_a_task())
    left_open.cancel()
    assert greeted == [True]
