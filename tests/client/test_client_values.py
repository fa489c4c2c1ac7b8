"""Values of all types go through a real `Node` and `Client` unchanged."""

import asyncio

import pytest
from fastapi import FastAPI

from harness.servers.in_process import address_of, loopback_listener, served
from harness.state.portraits import assert_same
from harness.state.value_classes import HOOKS, RejectedError, Store
from harness.state.value_samples import MAKERS, made_from
from rafthttp import Client, Node


async def test_values_of_all_types_arrive_exactly_and_no_hook_is_called():
    values = [made_from([(name, 1)])[0] for name in MAKERS if not name.startswith("rows ")]
    listener = loopback_listener()
    node = Node(Store, address=address_of(listener))
    async with served(node.mount(FastAPI()), listener):
        client = Client([node.address])

        async def through_client(*arguments):
            return await asyncio.to_thread(client.call, *arguments)

        try:
            HOOKS.clear()
            for call in (node.call, through_client):
                assert_same(await call(Store.put, values, values[-1]), [values[-1], values])
                assert_same(node.state.last, values)
                assert_same(await call(Store.echo, values), (values, None))
                with pytest.raises(RejectedError) as raised:
                    await call(Store.reject, values, values[-1])
                assert_same(raised.value, RejectedError(values, detail=values[-1]))
            assert not HOOKS
        finally:
            await asyncio.to_thread(client.close)
