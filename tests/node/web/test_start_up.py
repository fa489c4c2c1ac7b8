"""Calls in the start-up of an application, before the web server has opened its port."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from aiohttp import web
from fastapi import FastAPI

from harness.servers.in_process import address_of, loopback_listener, served
from harness.waiting import until
from rafthttp import Node, Outcome, RaftError, StateMachine, command, query
from rafthttp.http.servers.aiohttp import setup
from rafthttp.node.web import start_up


class Count(StateMachine):
    n: int

    @command
    def up(self) -> int:
        self.n += 1
        return self.n

    @query
    def get(self) -> int:
        return self.n


def member(tmp_path, members=("127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3")):
    """Return a node that would wait longer than a test may take."""
    return Node(Count, address=members[0], members=members, data_dir=tmp_path, timeout=1000)


async def lock(node):
    async with node.lock("migration"):
        pass


async def in_group(node):
    try:
        async with asyncio.TaskGroup() as group:
            group.create_task(node.call(Count.up))
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None


async def gathered(node):
    return await asyncio.gather(node.call(Count.up))


CALLS = {
    "command": lambda node: node.call(Count.up),
    "once": lambda node: node.call_once("key", Count.up),
    "query": lambda node: node.call(Count.get),
    "read": lambda node: node.read(),
    "session": lambda node: node.open_session(),
    "changes": lambda node: anext(node.changes()),
    "lock": lock,
    "task": lambda node: asyncio.create_task(node.call(Count.up)),
    "gather": gathered,
    "gather in a task": lambda node: asyncio.create_task(gathered(node)),
    "wait_for": lambda node: asyncio.wait_for(node.call(Count.up), 1000),
    "shield": lambda node: asyncio.shield(node.call(Count.up)),
    "group": in_group,
}


async def test_a_call_that_the_startup_waits_for_is_refused_at_once(tmp_path):
    node, refused = member(tmp_path), []

    @asynccontextmanager
    async def lifespan(_):
        for name, call in CALLS.items():
            with pytest.raises(RaftError, match=r"lifespan.*@node\.job\(once=True\)") as error:
                await call(node)
            assert error.value.outcome is Outcome.DEFINITE
            refused.append(name)
        yield

    async with served(node.mount(FastAPI(lifespan=lifespan)), loopback_listener()):
        assert refused == list(CALLS)


async def test_a_task_in_the_background_waits_and_a_long_startup_gets_a_warning(
    tmp_path, caplog, monkeypatch
):
    monkeypatch.setattr(start_up, "_WARN_SECONDS", 0)
    node, tasks = member(tmp_path), []

    @asynccontextmanager
    async def lifespan(_):
        async with asyncio.TaskGroup() as group:
            tasks.append(group.create_task(node.call(Count.up)))
            await until(lambda: "@node.job(once=True)" in caplog.text, "a warning is logged")
            yield
            tasks[0].cancel()

    async with served(node.mount(FastAPI(lifespan=lifespan)), loopback_listener()):
        assert not tasks[0].done()


async def test_a_listed_member_needs_its_port_to_form_a_cluster_of_one(tmp_path):
    listener = loopback_listener()
    node = member(tmp_path, [address_of(listener)])

    @asynccontextmanager
    async def lifespan(_):
        with pytest.raises(RaftError, match="once=True"):
            await lock(node)
        yield

    async with served(node.mount(FastAPI(lifespan=lifespan)), listener):
        pass


async def test_aiohttp_refuses_a_call_in_on_startup_and_none_after_it(tmp_path):
    node, app = member(tmp_path), web.Application()
    setup(app, node)

    async def on_startup(_):
        with pytest.raises(RaftError, match="once=True"):
            await node.call(Count.up)

    app.on_startup.append(on_startup)
    runner = web.AppRunner(app)
    await runner.setup()
    try:
        with pytest.raises(RaftError) as error:
            await node.read_index(timeout=0.01)
        assert "once=True" not in str(error.value)
    finally:
        await runner.cleanup()
