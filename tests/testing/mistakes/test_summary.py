"""pytest's summary names changes outside commands and undeclared tasks, and nothing else."""

import asyncio
import gc
import os
import sys
import threading
import weakref
from collections import defaultdict
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cached_property
from types import SimpleNamespace
from typing import Any

import pytest
from pydantic import BaseModel

from harness.processes.program import Program
from harness.waiting import wait_until
from rafthttp import Client, Node, StateMachine, command, query
from rafthttp.client.features.queues import ClientConsumer
from rafthttp.kv.state import KeyValues
from rafthttp.state.encoding.observation import watched_by
from rafthttp.testing.fixtures import raft_in_memory
from rafthttp.testing.mistakes import changes
from rafthttp.testing.mistakes.watch import NodeWatch


class Order(BaseModel):
    items: list[str] = []

    @cached_property
    def count(self) -> int:
        return len(self.items)


@dataclass
class Shelf:
    rows: list[list[int]] = field(default_factory=lambda: [[1]])

    @cached_property
    def height(self) -> int:
        return len(self.rows)


class Shop(StateMachine):
    stock: dict[str, int]
    orders: dict[str, Order]
    shelves: list[Shelf]
    sales: defaultdict[str, int]
    is_open: bool
    anything: Any = None

    @command
    def fill(self, count: int = 1) -> None:
        self.stock.update({f"tea {len(self.stock) + number}": 5 for number in range(count)})
        self.orders["ann"] = Order(items=["tea"])
        self.shelves = [Shelf()]
        self.anything = {"tags": {"green"}}

    @command
    def change_and_raise(self) -> None:
        self.is_open = True
        raise ValueError("closed")

    @command
    def keep_odd_values(self) -> None:
        self.anything = [threading.Lock(), (number for number in (1, 2))]
        self.anything.append(self.anything)

    @command
    def send(self, task: str, delay: float = 0) -> None:
        self.enqueue(task, delay=delay)

    @query
    def take(self) -> int:
        return self.stock.popitem()[1]

    @cached_property
    def total(self) -> int:
        return sum(self.stock.values())


def new_node():
    node = Node(Shop)

    @node.task
    async def send_receipt() -> None: ...

    @node.task
    async def empty_the_shelves() -> None:
        (await node.read()).shelves.clear()

    return node


def summary_of(*tests):
    """Run functions as the tests of a session of their own, and return the lines of its summary."""
    plugins = pytest.PytestPluginManager()
    config = SimpleNamespace(pluginmanager=plugins, invocation_params=SimpleNamespace(dir="."))
    for test in tests:
        with contextmanager(raft_in_memory.__wrapped__)(config):
            test()
    return plugins.get_plugin("rafthttp-mistakes").find_lines()


def with_node(*steps, node=None):
    """Return a test that starts a node, and gives it to each step."""

    async def run():
        async with node or new_node() as started:
            for step in steps:
                await step(started)

    return lambda: asyncio.run(run())


def calling(function, *args):
    return lambda node: node.call(function, *args)


def reading(use):
    async def read(node):
        use(await node.read())

    return read


FILL = calling(Shop.fill)


@pytest.mark.parametrize("later", [(), (FILL,)], ids=["last", "between"])
@pytest.mark.parametrize(
    ("name", "step"),
    [
        ("stock", reading(lambda shop: shop.stock.update({"tea 0": 4}))),
        ("stock", calling(Shop.take)),
        ("orders", reading(lambda shop: shop.orders["ann"].items.append("jam"))),
        ("shelves", reading(lambda shop: shop.shelves[0].rows[0].append(2))),
        ("sales", reading(lambda shop: shop.sales.update(tea=1))),
        ("anything", reading(lambda shop: shop.anything["tags"].add("black"))),
        ("is_open", reading(lambda shop: setattr(shop, "is_open", True))),
    ],
)
def test_a_changed_field_is_named_with_its_test(request, name, step, later):
    (line,) = summary_of(with_node(FILL, step, *later))
    assert line.startswith(
        f"{request.node.nodeid}: Shop.{name} was changed outside a command, after Shop.fill."
    )


def test_a_change_before_the_first_command_is_named_once_for_all_tests():
    async def finish_activation(node):  # the summary sees no change while that is being applied
        await node.read()
        await node.raft.barrier()

    change = reading(lambda shop: shop.stock.update(tea=1))
    test = with_node(finish_activation, change, node=new_node())
    (line,) = summary_of(test, test, test)
    assert "(and 2 more): Shop.stock was changed outside a command. " in line


def test_a_change_by_a_task_is_named():
    def test():
        with new_node() as node, Client(node) as client:
            client.call(Shop.fill)
            client.enqueue("empty_the_shelves")
            wait_until(lambda: not node.state.shelves)

    (line,) = summary_of(test)
    assert "Shop.shelves was changed" in line


def test_caches_reads_errors_odd_values_and_restarts_are_no_changes():
    def read_all(shop):
        assert (shop.total, shop.orders["ann"].count, shop.shelves[0].height) == (5, 1, 1)
        assert shop.sales["unknown"] == 0

    async def fail(node):
        with pytest.raises(ValueError, match="closed"):
            await node.call(Shop.change_and_raise)

    steps = (FILL, reading(read_all), fail, calling(Shop.keep_odd_values), FILL)
    run = with_node(*steps, node=new_node())
    assert summary_of(lambda: (run(), run()), run) == []


def test_the_commands_of_the_library_are_no_changes():
    async def use(node):
        await node.call(KeyValues.put, "tea", b"green")
        await node.cache.set("tea", 1)
        async with node.lock("shop"):
            await node.read()

    assert summary_of(with_node(use, node=Node(KeyValues))) == []


@pytest.mark.slow
def test_a_large_state_is_rarely_read_and_its_change_is_still_named(monkeypatch):
    sizes = []
    take_checksum = changes.take_checksum

    def note_size(table, value, budget):
        sizes.append(len(value) if isinstance(value, dict) else 0)
        return take_checksum(table, value, budget)

    monkeypatch.setattr(changes, "take_checksum", note_size)
    steps = (calling(Shop.fill, 20_000), *[FILL] * 200, calling(Shop.take))
    (line,) = summary_of(with_node(*steps))
    assert "Shop.stock was changed" in line
    assert sum(size >= 20_000 for size in sizes) == 4  # a pair for the commands, and for the query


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


WRONG_TEST = """
from rafthttp import Client, Node, StateMachine

class Shop(StateMachine):
    stock: dict[str, int]

def test_it(raft_in_memory):
    with Node(Shop) as node, Client(node) as client:
        client.enqueue("receipt")
        node.state.stock["tea"] = 1
"""


@pytest.mark.wide
@pytest.mark.parametrize("options", ["", "-p xdist.plugin -n 1"])
def test_the_lines_fail_no_run(tmp_path, options):
    (tmp_path / "test_shop.py").write_text(WRONG_TEST)
    variables = {name: text for name, text in os.environ.items() if not name.startswith("PYTEST_")}
    arguments = f"-m pytest -p rafthttp.testing.fixtures -W error {options}"
    done = Program.run(
        [sys.executable, *arguments.split()],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        env=variables | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
    )
    assert done.returncode == 0
    assert "test_shop.py::test_it: Shop.stock was changed outside a command" in done.stdout
    assert "test_shop.py::test_it: the task 'receipt' was enqueued" in done.stdout


def test_a_watched_node_is_freed_with_its_last_reference():
    async def fill(node):
        async with node:
            await node.call(Shop.fill)

    with watched_by(NodeWatch()):
        node = Node(Shop)
        asyncio.run(fill(node))
        reference = weakref.ref(node)
        del node
        gc.collect()
        assert reference() is None
