"""A view goes on with the newer state after an `await`, and mixes no states within one call."""

import asyncio
import contextvars
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from typing import Annotated

import anyio
import httpx
import pytest
from asgiref.sync import sync_to_async
from fastapi import Depends, FastAPI

from harness.waiting import TIMEOUT_SECONDS
from rafthttp import Node, Outcome, PausedError, StateChangedError, StateMachine, command, query


class Bins(StateMachine):
    bins: dict[str, list[int]] = {"north": [10], "south": [0]}  # noqa: RUF012

    @command
    def move(self) -> None:
        self.bins["north"][0] -= 1
        self.bins["south"][0] += 1

    @query
    def count_south(self) -> int:
        return self.bins["south"][0]


USES = {
    "an item": lambda state: state.bins["south"][0],
    "get": lambda state: state.bins.get("south")[0],
    "the field": lambda state: dict(state.bins.items())["south"][0],
    "vars": lambda state: vars(state)["bins"]["south"][0],
    "a query": lambda state: state.count_south(),
}
each_use = pytest.mark.parametrize("count_south", USES.values(), ids=USES)


def move_from_thread(node, loop):
    asyncio.run_coroutine_threadsafe(node.call(Bins.move), loop).result(TIMEOUT_SECONDS)


@each_use
async def test_after_an_await_a_view_copies_afresh_and_held_objects_stay(count_south):
    async with Node(Bins) as node:
        state = await node.read()
        held = state.bins["south"]
        for moved in (1, 2):
            await node.call(Bins.move)
            assert count_south(state) == moved
        assert held == [0]


async def test_a_view_keeps_its_copies_until_a_command_has_run():
    async with Node(Bins) as node:
        state = await node.read()
        held = state.bins["south"]
        await node.cache.set("key", "is no part of the state")
        assert state.bins["south"] is held


async def test_tasks_that_share_a_view_each_see_whole_states():
    async with Node(Bins) as node:
        state = await node.read()
        norths = set()

        async def add_up():
            while len(norths) < 20:
                norths.add(state.bins["north"][0])
                assert state.bins["north"][0] + state.bins["south"][0] == 10
                await asyncio.sleep(0)

        async def move():
            while len(norths) < 20:
                await node.call(Bins.move)

        await asyncio.gather(add_up(), move(), add_up())


async def test_a_view_goes_on_after_a_restore():
    async with Node(Bins) as node:
        await node.call(Bins.move)
        state = node.state
        assert state.bins["south"] == [1]
    async with node:  # in memory, it begins again with the first state
        assert state.bins["south"] == [0]


async def test_a_view_does_not_go_on_to_a_state_that_the_node_would_refuse(monkeypatch):
    async with Node(Bins) as node:

        def refuse():
            raise PausedError("its values are not converted yet")

        state = node.state
        assert state.bins["south"] == [0]
        await node.call(Bins.move)
        monkeypatch.setattr(node.process.typed.fsm, "check_may_serve", refuse)
        for _ in range(2):
            with pytest.raises(PausedError):
                state.bins["south"]


@each_use
async def test_a_second_use_in_one_call_on_a_thread_raises(count_south):
    async with Node(Bins) as node:
        loop = asyncio.get_running_loop()

        def add_up():
            north = state.bins["north"][0]
            move_from_thread(node, loop)
            return north + count_south(state)

        state = await node.read()
        with pytest.raises(StateChangedError, match="call a query") as caught:
            await asyncio.to_thread(add_up)
        assert caught.value.outcome is Outcome.DEFINITE


@pytest.mark.parametrize("pool", ["asgiref", "anyio", "no context"])
async def test_a_call_ends_even_if_the_next_has_the_same_thread(pool):
    loop = asyncio.get_running_loop()

    def read_across_a_command():
        state.count_south()
        move_from_thread(node, loop)
        state.count_south()

    with ThreadPoolExecutor(1) as executor:
        call = {
            "asgiref": lambda function: sync_to_async(
                function, thread_sensitive=False, executor=executor
            )(),
            "anyio": anyio.to_thread.run_sync,
            "no context": partial(loop.run_in_executor, executor),
        }[pool]
        async with Node(Bins) as node:
            state = node.state
            for moved in (1, 2):
                await node.call(Bins.move)
                assert await call(lambda: state.bins["south"][0]) == moved
            with pytest.raises(StateChangedError):
                await call(read_across_a_command)


async def test_each_call_on_a_thread_goes_on_even_if_its_caller_has_read_on_another():
    async with Node(Bins) as node:

        def read_and_keep_context():
            assert state.count_south() == 0
            return contextvars.copy_context()

        state = node.state
        contexts = []
        earlier = threading.Thread(target=lambda: contexts.append(read_and_keep_context()))
        earlier.start()
        await asyncio.to_thread(earlier.join)

        async def read_on_threads():
            for moved in (1, 2):
                await node.call(Bins.move)
                assert await asyncio.to_thread(state.count_south) == moved

        await asyncio.create_task(read_on_threads(), context=contexts[0])


async def test_a_call_mixes_no_states_if_another_reader_has_moved_the_view_on():
    async with Node(Bins) as node:

        async def move_and_read():
            await node.call(Bins.move)
            assert state.count_south() == 1

        def add_up():
            north = state.bins["north"][0]
            asyncio.run_coroutine_threadsafe(move_and_read(), loop).result(TIMEOUT_SECONDS)
            return north + state.bins["south"][0]

        loop = asyncio.get_running_loop()
        state = node.state
        with pytest.raises(StateChangedError):
            await asyncio.to_thread(add_up)


async def test_on_another_loop_only_an_await_lets_a_view_go_on():
    async with Node(Bins) as node:
        loop = asyncio.get_running_loop()

        async def read():
            assert state.count_south() == 0
            move_from_thread(node, loop)
            with pytest.raises(StateChangedError):
                state.count_south()
            await asyncio.sleep(0)
            return state.count_south()

        state = node.state
        assert await asyncio.to_thread(asyncio.run, read()) == 1


async def test_a_view_goes_on_although_an_earlier_loop_has_stopped_right_after_a_read():
    async with Node(Bins) as node:
        loop = asyncio.get_running_loop()

        async def read_around_a_command():
            before = state.count_south()
            move_from_thread(node, loop)
            await asyncio.sleep(0)
            return before, state.count_south()

        def run_two_loops():
            with closing(asyncio.new_event_loop()) as earlier:
                earlier.call_soon(state.count_south)
                earlier.stop()  # so it runs only the read, and nothing that the read schedules
                earlier.run_forever()
            return asyncio.run(read_around_a_command())

        state = node.state
        assert await asyncio.to_thread(run_two_loops) == (0, 1)


async def test_dependencies_of_fastapi_share_a_view_while_commands_run_between_them():
    node = Node(Bins)
    app = node.mount(FastAPI())
    loop = asyncio.get_running_loop()
    State = Annotated[Bins, Depends(node.read)]  # noqa: N806

    async def on_the_loop(state: State):
        return state.count_south()

    def let_a_command_run():
        move_from_thread(node, loop)

    def on_a_thread(state: State, _: Annotated[None, Depends(let_a_command_run)]):
        return state.count_south()

    @app.get("/south")
    async def show(
        first: Annotated[int, Depends(on_the_loop)],
        second: Annotated[int, Depends(on_a_thread)],
        _: Annotated[None, Depends(let_a_command_run, use_cache=False)],
        state: State,
    ):
        return [first, second, state.count_south()]

    transport = httpx.ASGITransport(app)
    async with node, httpx.AsyncClient(transport=transport, base_url="http://shop") as client:
        assert (await client.get("/south")).json() == [0, 1, 2]
