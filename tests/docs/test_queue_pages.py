"""The pages about tasks, broadcasts and queues, block by block."""

import asyncio
import logging
from textwrap import indent
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from websockets.asyncio.client import connect

from harness.pages import Reader, Terminal, block, inline, run_python
from harness.pages.markdown import split_commands
from harness.servers.endpoints import uvicorn_server
from harness.waiting import until, wait_until
from rafthttp import Node, StateMachine, cancel_task, command
from rafthttp.features.queues import calls, ring

BROADCAST = "docs/features/broadcasts.md"
TASK = "docs/features/tasks.md"

FAILING_SITE = """
from fastapi import FastAPI
from rafthttp import Node

node = Node()
app = node.mount(FastAPI())

@node.task(attempts=1)
async def receipt(to: str, password: str) -> None:
    raise ConnectionError("no mail server")

@app.post("/")
async def order() -> None:
    await node.enqueue(receipt, "ada", "made-up")
"""


async def test_a_message_with_options_is_delayed_and_takes_a_second_one_with_its_key():
    node = Node()

    @node.task
    async def receipt(item: str) -> None: ...

    async with node:
        code = block(TASK, "delay=60")
        await run_python(
            code.replace("delay=60", "delay=60, priority=5") + code, node=node, receipt=receipt
        )
        (message,) = await node._ask(calls.peek("task/receipt"))
    assert (message.state, message.priority) == ("delayed", 5)


async def test_a_task_is_moved_by_a_command_and_cancelled_by_its_key():
    code = "class Shop(StateMachine):\n" + indent(block(TASK, "def postpone"), "    ")
    names = {"StateMachine": StateMachine, "command": command, "cancel_task": cancel_task}
    shop = (await run_python(code, **names)).Shop
    node = Node(shop)

    @node.task
    async def receipt(item: str) -> None: ...

    async with node:
        first = await node.enqueue(receipt, "tea", delay=3600, key="tea")
        for item in ("tea", "cake"):
            await node.call(shop.postpone, item, 7200)
        (message,) = await node._ask(calls.peek("task/receipt"))
        assert message.number > first
        page = await run_python(block(TASK, "is_cancelled"), node=node, receipt=receipt)
        assert page.is_cancelled
        assert await node._ask(calls.peek("task/receipt")) == []


async def test_a_slow_subscriber_is_told_of_its_gap_and_goes_on(monkeypatch):
    monkeypatch.setattr(ring, "BROADCASTS_MAX", 1)
    page = await run_python(block(BROADCAST, "Please reload"))
    sent, resume = [], asyncio.Event()

    async def send_text(text):
        sent.append(text)
        await resume.wait()

    async with page.node as node, node.subscribe("room/1") as witness:
        texts = await node.subscribe("room/1").__aenter__()
        sender = asyncio.create_task(page.forward(texts, SimpleNamespace(send_text=send_text)))
        for text in ("first", "missed", "last"):
            await node.publish("room/1", text)
            assert await anext(witness) == text
            await until(lambda: sent)
        resume.set()
        await until(lambda: "last" in sent)
    await sender
    assert sent == ["first", "Please reload.", "last"]


async def test_a_broadcast_to_a_socket_that_has_just_closed_ends_the_sender():
    page = await run_python(block(BROADCAST, "Please reload"))
    send_text = AsyncMock(side_effect=page.WebSocketDisconnect)
    async with page.node as node, node.subscribe("room/1") as texts:
        await node.publish("room/1", "late")
        await page.forward(texts, SimpleNamespace(send_text=send_text))
    send_text.assert_awaited_once_with("late")


@pytest.mark.slow
async def test_the_handler_of_a_closed_websocket_ends_quietly(caplog, monkeypatch):
    page = await run_python(block(BROADCAST, "Please reload"))
    monkeypatch.setattr(logging.getLogger("uvicorn"), "propagate", True)
    options = {"ws": "auto", "lifespan": "on", "log_config": None}
    async with uvicorn_server(page.app, "auto", **options) as (port, server):
        url = f"ws://127.0.0.1:{port}/room"
        async with connect(url) as browser:
            await browser.send("ignored")
            await page.node.publish("room/1", "hello")
            assert await browser.recv() == "hello"
            assert server.server_state.tasks
        await until(lambda: not server.server_state.tasks, "the end, without a further broadcast")
        async with connect(url) as browser:  # an open socket does not hold up a stop
            server.should_exit = True
            await browser.wait_closed()
    assert [record.getMessage() for record in caplog.records if record.exc_info] == []


@pytest.mark.wide
def test_an_operator_revives_a_dead_letter_and_makes_room(tmp_path):
    (tmp_path / "shop.py").write_text(FAILING_SITE)
    with Terminal(tmp_path) as terminal:
        terminal.run("$ export RAFTHTTP_URL=http://127.0.0.1:8000")
        terminal.run("$ RAFTHTTP_ADDRESS=127.0.0.1:8000 uvicorn shop:app")
        terminal.ready("127.0.0.1:8000", path="/raft/healthz")
        terminal.run("$ curl --fail -X POST http://127.0.0.1:8000/")
        wait_until(lambda: '"dead": 1' in terminal.run("$ rafthttp queue list --json"))
        terminal.run(block(TASK, "queue list"))
        terminal.run(block(TASK, "queue revive"))
        assert "134.2 MB" in terminal.run(block(TASK, "queue limit"))


@pytest.mark.wide
def test_a_dead_letter_shows_its_error_and_runs_once_the_cause_is_fixed():
    program = block(TASK, "class Shop").replace("@node.task", "@node.task(attempts=1)")
    program = program.replace("    print(", '    open("letterhead").close()\n    print(')
    with Reader() as reader:
        reader.enter(inline(TASK, "pip install"))
        reader.save("orders.py", program)
        reader.run(block(TASK, "$ uvicorn"))
        reader.run("$ export RAFTHTTP_URL=http://127.0.0.1:8000")
        wait_until(lambda: '"dead": 1' in reader.enter("rafthttp queue list --json"))
        reader.save("letterhead", "")
        (show, _), (revive, _) = split_commands(block(TASK, "queue revive"))
        assert "FileNotFoundError" in reader.enter(show)
        reader.enter(revive)
        reader.servers[0].wait_for("receipt for tea")
