"""Under `raft_in_memory`, a wrong change fails its test, and the summary names undeclared tasks."""

import asyncio
import gc
import os
import sys
import weakref
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Annotated

import pytest

from harness.processes.program import Program
from harness.state.typed_members import Members
from harness.waiting import wait_until
from rafthttp import Client, Node, Renamed, StateMachine, Was, cancel_task, command, query
from rafthttp.client.features.queues import ClientConsumer
from rafthttp.testing import with_entry
from rafthttp.testing.fixtures import raft_in_memory


class Shop(StateMachine):
    orders: list[str]

    @command
    def order(self, count: str) -> int:
        self.orders.append(count)
        return int(count)

    @command(trusted=True)
    def order_trusted(self, count: str) -> int:
        self.orders.append(count)
        return int(count)

    @command
    def send(self, task: str, delay: float = 0, count: str = "1") -> int:
        self.enqueue(task, delay=delay, key="ann")
        return int(count)

    @command
    def cancel(self, task: str, count: str) -> int:
        cancel_task(self, task, key="ann")
        return int(count)

    @query
    def take(self, method: str = "append") -> None:
        getattr(self.orders, method)("tea")

    @query(trusted=True)
    def take_trusted(self) -> None:
        self.orders.append("tea")


def new_node():
    node = Node(Shop)

    @node.task
    async def send_receipt() -> None: ...

    return node


def summary_of(*tests):
    """Run functions as the tests of a session of their own, and return the lines of its summary."""
    plugins = pytest.PytestPluginManager()
    config = SimpleNamespace(pluginmanager=plugins)
    for test in tests:
        with contextmanager(raft_in_memory.__wrapped__)(config):
            test()
    lines = []
    reporter = SimpleNamespace(section=lambda *_title, **_colour: None, line=lines.append)
    plugins.hook.pytest_terminal_summary(terminalreporter=reporter, exitstatus=0, config=config)
    return lines


def with_node(*steps, node=None):
    """Return a test that starts a node, and gives it to each step."""

    async def run():
        async with node or new_node() as started:
            for step in steps:
                with suppress(ValueError):
                    await step(started)

    return lambda: asyncio.run(run())


def calling(function, *args):
    return lambda node: node.call(function, *args)


def by_node(*calls):
    with_node(*(calling(*call) for call in calls))()


def by_client(*calls):
    with new_node() as node, Client(node) as client:
        for call in calls:
            with suppress(ValueError):
                client.call(*call)


def by_plain_call(*calls):
    shop = Shop()
    for function, *args in calls:
        with suppress(ValueError):
            function(shop, *args)


def by_with_entry(*calls):
    shop = Shop()
    for function, *args in calls:
        with suppress(ValueError):
            with_entry(getattr(shop, function.__name__))(*args)


each_way = pytest.mark.parametrize("run", [by_node, by_client, by_plain_call, by_with_entry])
SEND = (Shop.send, "send_receipt", 3600)


@each_way
@pytest.mark.parametrize(
    ("calls", "message"),
    [
        (
            [(Shop.order, "1"), (Shop.order, "many")],
            r"Shop.order\(\) raised ValueError .* self.orders.* Check first.* value .*trusted=True",
        ),
        ([(*SEND, "many")], r"Shop.send\(\) raised ValueError after it had enqueued or cancelled"),
        ([SEND, (Shop.cancel, "send_receipt", "many")], r"Shop.cancel\(\) raised .* cancelled"),
        ([(Shop.take,)], r"^the query Shop.take\(\) has changed .* self.orders.*trusted=True"),
    ],
    ids=["field", "enqueued", "cancelled", "query"],
)
def test_a_wrong_change_fails_the_test_although_the_exception_is_caught(run, calls, message):
    with pytest.raises(pytest.fail.Exception, match=message):
        summary_of(lambda: run(*calls))


@each_way
def test_trusted_methods_and_a_cancellation_that_finds_nothing_fail_no_test(run):
    calls = [(Shop.order_trusted, "many"), (Shop.take_trusted,), (Shop.order, "1"), SEND]
    assert summary_of(lambda: run(*calls, (Shop.cancel, "another task", "many"))) == []


@dataclass
class Payment:
    cents: Annotated[int, Renamed("amount"), Was(int, convert=lambda euros: euros * 100, version=2)]


class Refund(Payment):
    pass


class Till(StateMachine):
    version = 2
    last: Payment | None = None

    @command
    def pay(self, is_refund: bool) -> None:
        self.enqueue("book", Refund(7) if is_refund else Payment(7), delay=3600)


@pytest.mark.parametrize("has_node", [pytest.param(True, marks=pytest.mark.slow), False])
def test_a_class_that_the_task_does_not_name_fails_the_test(has_node):
    node = Node(Till)

    @node.task
    async def book(payment: Payment) -> None: ...

    def paying(is_refund):
        if has_node:
            return with_node(calling(Till.pay, is_refund), node=node)
        return lambda: Till().pay(is_refund)

    assert summary_of(paying(is_refund=False)) == []
    with pytest.raises(pytest.fail.Exception, match=r"'book' .* never runs: .* name Refund in"):
        summary_of(paying(is_refund=True))


def test_a_copy_of_no_node_is_not_judged():
    members = Members(Shop)
    assert summary_of(lambda: members.call(Shop.take)) == []
    assert members.first.state.orders == ["tea"]


def test_a_node_is_watched_again_in_each_test():
    node = new_node()
    right, wrong = (with_node(calling(Shop.order, text), node=node) for text in ("1", "many"))
    right()  # without the fixture
    with pytest.raises(pytest.fail.Exception, match=r"Shop\.order"):
        summary_of(right, wrong)


@pytest.mark.parametrize(
    "test",
    [
        with_node(calling(Shop.send, "send_reciept")),
        with_node(calling(Shop.send, "send_reciept", 3600)),
        with_node(lambda node: node.enqueue("send_reciept")),
        lambda: Shop().send("send_reciept"),
    ],
)
def test_an_undeclared_task_is_named_with_the_nearest_one(request, test):
    _node = new_node()
    (line,) = summary_of(test)
    assert line == (
        f"{request.node.nodeid}: the task 'send_reciept' was enqueued, but no node declares it, so"
        " it never runs. Did you mean 'send_receipt'?"
    )


def test_a_task_that_waits_or_is_declared_later_is_not_named():
    def declare():
        node = Node(Shop)
        node.task(name="declared later")(lambda: None)
        with_node(node=node)()

    steps = (calling(Shop.send, "send_receipt", 3600), calling(Shop.send, "declared later"))
    assert summary_of(with_node(*steps), declare) == []


def test_a_task_that_a_consumer_of_a_client_takes_is_not_named():
    def test():
        deliveries = []
        with new_node() as node, Client(node) as client:
            client.enqueue("foreign")
            consumer = ClientConsumer(client, deliveries.append)
            consumer.set_prefetch({"task/foreign": 0}, 1)
            wait_until(lambda: deliveries)
            consumer.close()

    assert summary_of(test) == []


TESTS = """
import pytest
from fastapi import FastAPI, HTTPException
from fastapi.testclient import TestClient
from rafthttp import Client, Node, StateMachine, command

class Shop(StateMachine):
    orders: list[str]

    @command
    def order(self, count: str) -> int:
        self.orders.append(count)
        return int(count)

node = Node(Shop)
app = node.mount(FastAPI())

@app.post("/{count}")
async def order(count: str):
    try:
        return await node.call(Shop.order, count)
    except ValueError:
        raise HTTPException(409)

def test_wrong(raft_in_memory):
    with TestClient(app) as client:
        assert client.post("/many").status_code == 409

def test_wrong_without_a_block(raft_in_memory):
    assert TestClient(app).post("/1").status_code == 200
    assert TestClient(app).post("/many").status_code == 409

def test_undeclared_task(raft_in_memory):
    with node, Client(node) as client:
        client.enqueue("receipt")
"""


@pytest.mark.wide
@pytest.mark.parametrize("options", ["", "-p xdist.plugin -n 1"])
def test_pytest_counts_a_wrong_change_as_a_failure_and_an_undeclared_task_not(tmp_path, options):
    (tmp_path / "test_shop.py").write_text(TESTS)
    variables = {name: text for name, text in os.environ.items() if not name.startswith("PYTEST_")}
    # Starlette prefers another package for its test client, and says so in a warning.
    arguments = f"-m pytest -p rafthttp.testing.fixtures -W error -W ignore:Using {options}"
    done = Program.run(
        [sys.executable, *arguments.split()],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        env=variables | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        check=False,
    )
    counts = done.stdout.splitlines()[-1]
    assert "2 failed, 1 passed" in counts, done.stdout
    assert "error" not in counts
    assert "the command Shop.order() raised ValueError after it had changed" in done.stdout
    assert "test_shop.py::test_undeclared_task: the task 'receipt' was enqueued" in done.stdout


def test_a_watched_node_is_freed_with_its_last_reference():
    def test():
        node = Node(Shop)
        with_node(calling(Shop.order, "1"), node=node)()
        reference = weakref.ref(node)
        del node
        gc.collect()
        assert reference() is None

    assert summary_of(test) == []
