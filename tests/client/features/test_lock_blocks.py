"""The lock of a client is also a decorator, which takes the lock at each call."""

from rafthttp import AsyncClient, Client, Node, StateMachine


def test_each_call_of_a_decorated_function_holds_the_lock():
    with Node(StateMachine) as node, Client(node) as client:

        @client.lock("a")
        def find_holder():
            return client.lock_holder("a")

        assert find_holder().fence < find_holder().fence
        assert client.lock_holder("a") is None


async def test_each_call_of_a_decorated_coroutine_holds_the_lock():
    async with Node(StateMachine) as node, AsyncClient(node) as client:

        @client.lock("a")
        async def find_holder():
            return await client.lock_holder("a")

        assert (await find_holder()).fence < (await find_holder()).fence
        assert await client.lock_holder("a") is None
