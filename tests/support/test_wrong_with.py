"""The wrong kind of `with` says what to write, and programs see the same protocols as before."""

import sys
from contextlib import AbstractAsyncContextManager, AbstractContextManager

import pytest

from rafthttp import AsyncClient, Client, Node, StateMachine

# From 3.14 on, Python looks for the exit method first, and gives this advice itself.
PYTHON_ADVISES = sys.version_info >= (3, 14)
ADVICE_FOR_WITH = "Did you mean to use 'async with'" if PYTHON_ADVISES else "write `async with"
ADVICE_FOR_ASYNC_WITH = "Did you mean to use 'with'" if PYTHON_ADVISES else "Write `with"


@pytest.mark.parametrize(
    "make",
    [
        lambda node: node.lock("a"),
        lambda node: node.subscribe("a"),
        AsyncClient,
        lambda node: AsyncClient(node).lock("a"),
    ],
)
async def test_with_in_place_of_async_with_says_what_to_write(make):
    async with Node(StateMachine) as node:
        block = make(node)
        with pytest.raises(TypeError, match=ADVICE_FOR_WITH), block:
            pass
        assert not hasattr(block, "__enter__")
        assert not isinstance(block, AbstractContextManager)


@pytest.mark.parametrize("make", [lambda client: client, lambda client: client.lock("a")])
async def test_async_with_in_place_of_with_says_what_to_write(make):
    block = make(Client("http://127.0.0.1:1"))
    with pytest.raises(TypeError, match=ADVICE_FOR_ASYNC_WITH):
        async with block:
            pass
    assert not hasattr(block, "__aenter__")
    assert not isinstance(block, AbstractAsyncContextManager)


async def test_a_mixin_may_add_the_other_kind_of_with():
    class Mixin:
        async def __aenter__(self):
            return "entered"

        async def __aexit__(self, *_):
            self.close()

    class Both(Client, Mixin):
        pass

    async with Both(["127.0.0.1:1"]) as result:
        assert result == "entered"
