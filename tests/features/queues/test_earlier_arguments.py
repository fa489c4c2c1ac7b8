"""Waiting tasks survive a rename, a removal and a change of type, or the trial refuses that."""

from dataclasses import dataclass
from decimal import Decimal
from typing import Annotated, NamedTuple, TypedDict

import pydantic
import pytest

from harness.servers.deployments import until_detail
from harness.suite.sizes import some_quick
from harness.waiting import until
from rafthttp import Node, Removed, Renamed, StateMachine, Was, command, migration
from rafthttp.features.queues.arguments import TaskSignature


@dataclass
class Address:
    street: str


def as_dataclass(for_tasks):
    @dataclass
    class First:
        name: str
        price: int
        fax: str = ""

    @dataclass
    class Marked:
        customer: Annotated[str, Renamed("name")]
        price: Annotated[Decimal, Was(int, for_tasks=for_tasks)]
        fax: Annotated[str, Removed(dropped=True)] = ""

    return First, Marked


def as_model(for_tasks):
    class First(pydantic.BaseModel):
        name: str
        price: int
        fax: str = ""

    class Marked(pydantic.BaseModel):
        customer: Annotated[str, Renamed("name")]
        price: Annotated[Decimal, Was(int, for_tasks=for_tasks)]
        fax: Annotated[str, Removed(dropped=True)] = ""

    return First, Marked


def as_named_tuple(for_tasks):
    class First(NamedTuple):
        fax: str
        name: str
        price: int

    class Marked(NamedTuple):
        customer: Annotated[str, Renamed("name")]
        price: int if for_tasks else Annotated[Decimal, Was(int)]  # no tuple can be converted
        fax: Annotated[str, Removed(dropped=True)] = ""

    return First, Marked


def as_typed_dictionary(for_tasks):
    class First(TypedDict):
        name: str
        price: int
        fax: str

    class Marked(TypedDict):
        customer: Annotated[str, Renamed("name")]
        price: Annotated[Decimal, Was(int, for_tasks=for_tasks)]
        fax: Annotated[str, Removed(dropped=True)]

    return First, Marked


KINDS = [as_dataclass, as_model, as_named_tuple, as_typed_dictionary]


def shop_with(order_class, number):
    order_class.__name__ = order_class.__qualname__ = "Order"

    class Shop(StateMachine):
        version = number
        orders: list[order_class]

        @command
        def remind(self, order: order_class) -> None:
            self.enqueue("remind", order=order, note="command", delay=0.1)

        if number == 2:

            @migration(version=2)
            def convert(self) -> None: ...

    return Shop


async def leave_messages(directory, order_class):
    shop = shop_with(order_class, 1)
    node = Node(shop, data_dir=directory)

    @node.task
    async def remind(order: order_class, note: str, copies: int = 1) -> None:
        raise AssertionError("the first release runs no task")

    node.job.start = lambda: None
    order = order_class(name="ann", price=3, fax="555")
    async with node:
        await node.job.stop()
        await node.enqueue(remind, order, "typed", 2)
        await node.enqueue("other", order)
        await node.enqueue("unknown", order, Address("Main Street"))
        await node.call(shop.remind, order)


def next_node(directory, order_class, seen):
    node = Node(shop_with(order_class, 2), data_dir=directory)

    @node.task(version=2)
    async def remind(
        order: order_class,
        text: Annotated[str, Renamed("note")],
        copies: Annotated[int, Removed(dropped=True)] = 1,
    ) -> None:
        seen[text] = order

    @node.task
    async def other(order: order_class) -> None:
        seen["by name"] = order

    return node


def values_of(order):
    if isinstance(order, dict):
        return order["customer"], order["price"], type(order["price"])
    return order.customer, order.price, type(order.price)


@pytest.mark.parametrize("kind", some_quick(KINDS, every=4))
async def test_a_task_gets_its_earlier_messages_in_the_present_shape(tmp_path, kind):
    first, marked = kind(Decimal)
    await leave_messages(tmp_path, first)
    seen = {}

    async with next_node(tmp_path, marked, seen) as node:
        await node.read()
        await until(lambda: len(seen) == 3, "the tasks have run")

    assert {name: values_of(order) for name, order in seen.items()} == dict.fromkeys(
        ("typed", "command", "by name"), ("ann", 3, int if kind is as_named_tuple else Decimal)
    )


@pytest.mark.wide
@pytest.mark.parametrize("kind", KINDS)
async def test_the_trial_refuses_messages_with_an_earlier_type(tmp_path, kind, caplog):
    first, marked = kind(None)
    await leave_messages(tmp_path, first)
    node = next_node(tmp_path, marked, {})
    node.job.start = lambda: None

    async with node:
        await node.job.stop()
        detail = await until_detail(node, "its trial has failed")

    assert "2 messages wait for the task remind, and Order.price has the earlier type" in detail
    assert "for_tasks" in detail
    assert "a message waits for the task unknown" in detail or kind is as_typed_dictionary
    caplog.clear()


def test_an_int_is_converted_although_it_could_stand_for_a_float():
    def first(cents: int) -> None: ...

    def marked(
        cents: Annotated[float, Was(int, for_tasks=lambda cents: cents / 100)] = 250,
    ) -> None: ...

    signature = TaskSignature("charge", marked)
    table = signature.method.table

    assert signature.read(TaskSignature("charge", first).write([250], {}), table) == (2.5,)
    assert signature.read(signature.write([3.0], {}), table) == (3.0,)


@pytest.mark.wide
async def test_a_start_warns_if_the_mark_is_deleted_while_messages_need_it(tmp_path, caplog):
    @dataclass
    class Clean:
        customer: str
        price: Decimal

    first, marked = as_dataclass(Decimal)
    await leave_messages(tmp_path, first)
    for order_class in (marked, Clean):
        assert "messages wait" not in caplog.text
        async with Node(shop_with(order_class, 2), data_dir=tmp_path) as node:
            await node.read()

    assert "2 messages wait for the task remind, and Order.price has the earlier" in caplog.text
