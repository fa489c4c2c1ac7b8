"""The wrong kind of `with` says what to write, and programs see the same protocols as before."""

from contextlib import AbstractAsyncContextManager, AbstractContextManager

import pytest

from rafthttp import AsyncClient, Client, Node, StateMachine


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
        with pytest.raises(TypeError, match="write `async with"), block:
            pass
        assert not hasattr(block, "__enter__")
        assert not isinstance(block, AbstractContextManager)


@pytest.mark.parametrize("make", [lambda client: client, lambda client: client.lock("a")])
async def test_async_with_in_place_of_with_says_what_to_write(make):
    block = make(Client("http://127.0.0.1:1"))
    with pytest.raises(TypeError, match="Write `with"):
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
