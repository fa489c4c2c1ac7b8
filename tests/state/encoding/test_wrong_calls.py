"""The usual slips with `call` and `enqueue` are refused with the words that would be right."""

import asyncio
from contextlib import asynccontextmanager
from functools import partial

import pytest

from rafthttp import AsyncClient, Client, Node, StateMachine, command, query


class Shop(StateMachine):
    total: int

    @command
    def add(self, amount: int) -> None:
        self.total += amount

    @command
    def move(self, amount: int, to: str) -> None: ...

    @query
    def above(self, limit: int) -> bool:
        return self.total > limit

    @property
    def double(self) -> int:
        return 2 * self.total

    def plain(self) -> None: ...


async def receipt(order: int) -> None: ...


def report(lock) -> None: ...


def slips(node, coroutine):
    """Return the arguments of each wrong call, and what its error must say."""
    return [
        (("add", 1), r"not its name\. Write: call\(\w+\.add, \.\.\.\)"),
        ((Shop().add, 1), r"not from an object\. Write: call\(Shop\.add, \.\.\.\)"),
        ((node.state.add, 1), r"not from an object\. Write: call\(Shop\.add, \.\.\.\)"),
        ((Shop().add(1),), "type NoneType. Do not call the method yourself"),
        (([Shop.add, 1],), "type list. Do not call the method yourself"),
        ((Shop, 1), r"not the class Shop\. Write: call\(Shop\.method"),
        ((Shop.double,), "not a property"),
        ((Shop.plain,), "Shop.plain needs @command or @query. Write @command above it"),
        ((partial(Shop.add, amount=1),), r"without partial\. Write: call\(\w+\.add"),
        ((lambda shop: shop.add(1),), "not a lambda"),
        ((receipt, 1), r"If it is a task, write: enqueue\(receipt, \.\.\.\)"),
        ((report,), "A job is not called"),
        ((coroutine,), r"not the coroutine receipt\(\).* enqueue\(receipt, "),
        ((Shop.add, node.state, 1), "too many positional arguments. Leave out the state machine"),
        ((Shop.above, Shop, 1), "Leave out the state machine"),
        ((Shop.move, (1, "a")), r"missing a required argument: 'to'\. .* with \*$"),
        ((Shop.move, {"amount": 1, "to": "a"}), r"unpack them with \*\*$"),
        ((Shop.move, 1), "missing a required argument: 'to'$"),
    ]


@pytest.fixture
def coroutine():
    made = receipt(1)
    yield made
    made.close()


@asynccontextmanager
async def calling(kind):
    """Yield a node, and a function that awaits a method of the node or of a client."""
    node = Node(Shop)
    node.task(receipt)
    async with node:
        caller = node if kind is Node else kind(node)

        async def use(name, *args, **kwargs):
            method = partial(getattr(caller, name), *args, **kwargs)
            return await (asyncio.to_thread(method) if kind is Client else method())

        yield node, use
        if caller is not node:
            await use("close")


@pytest.mark.parametrize("kind", [Node, Client, AsyncClient])
async def test_each_slip_says_what_to_write_and_changes_nothing(kind, coroutine):
    async with calling(kind) as (node, use):
        for args, text in slips(node, coroutine):
            with pytest.raises(TypeError, match=text):
                await use("call", *args)
            with pytest.raises(TypeError, match=text):
                await use("call_once", "key", *args)
        with pytest.raises(TypeError, match=r"key first\. Write: call_once\(key, Shop\.add, "):
            await use("call_once", Shop.add, 1)
        with pytest.raises(TypeError, match=r"unpack them with \*$"):
            await use("call", Shop.add, args=(1,))
        with pytest.raises(TypeError, match=r"Shop\.add is no task.* Write: call\(Shop\.add, "):
            await use("enqueue", Shop.add, 1)
        with pytest.raises(TypeError, match=r"coroutine is no task.* Write: enqueue\(receipt, "):
            await use("enqueue", coroutine)
        with pytest.raises(TypeError, match=r"report is no task: give it @node\.task"):
            await use("enqueue", report)
        assert (await node.read()).total == 0


@pytest.mark.parametrize("method", [Shop.add, Shop.above])
def test_a_method_that_is_called_on_its_class_says_what_to_write(method):
    text = rf"Write: call\(Shop\.{method.__name__}, \.\.\.\)"
    with pytest.raises(AttributeError, match=text):
        method(1)
    with pytest.raises(TypeError, match=text):
        method(amount=1)


def test_a_method_can_still_get_its_object_through_the_class():
    shop = Shop()
    Shop.add(shop, 2)
    Shop.add(self=shop, amount=1)
    assert Shop.above(shop, 2)
