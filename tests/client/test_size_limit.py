"""A client refuses a call that is far over the members' limit, before it copies the arguments."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from fastapi import FastAPI

from harness.servers.in_process import address_of, loopback_listener, served
from harness.state.large_calls import MIB, SHAPES, Files, refused_without_a_copy
from rafthttp import AsyncClient, Client, Config, Node

pytestmark = pytest.mark.slow


@asynccontextmanager
async def member(**options):
    listener = loopback_listener()
    node = Node(Files, address=address_of(listener), **options)
    async with served(node.mount(FastAPI()), listener):
        await node.call(Files.store, b"")
        yield node


@pytest.mark.parametrize("shape", SHAPES)
async def test_each_call_names_the_limit_of_the_member(shape):
    function, argument = SHAPES[shape](40 * MIB)
    async with member() as node, AsyncClient([node.address], timeout=100) as client:
        with refused_without_a_copy(node.command_size_bytes_max):
            await client.call(function, argument)
        with refused_without_a_copy(node.command_size_bytes_max):
            await client.call_once("key", function, argument)
        with Client([node.address], timeout=100) as blocking:
            with refused_without_a_copy(node.command_size_bytes_max):
                await asyncio.to_thread(blocking.call, function, argument)
            with refused_without_a_copy(node.command_size_bytes_max):
                await asyncio.to_thread(blocking.call_once, "key", function, argument)


@pytest.mark.wide
async def test_a_member_with_a_raised_limit_gets_the_call():
    config = Config(entry_size_bytes_max=22 * MIB)
    async with member(config=config) as node, AsyncClient([node.address], timeout=100) as client:
        assert await client.call(Files.store, bytes(21 * MIB)) == 21 * MIB


def test_without_a_member_only_what_none_could_accept_is_refused():
    with Client(["127.0.0.1:1"], timeout=1) as client:
        argument = bytes(400 * MIB)
        with refused_without_a_copy(128 * MIB):
            client.call(Files.store, argument)
