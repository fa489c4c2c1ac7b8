"""The storages of `limits`, with a real member in the event loop of the test."""

import asyncio
import inspect
import time
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Any

import limits.aio.strategies
import limits.strategies
import pytest
from fastapi import FastAPI
from limits import parse
from limits.storage import storage_from_string

from harness.servers.in_process import address_of, loopback_listener, served
from rafthttp import Node
from rafthttp.contrib import clients
from rafthttp.contrib import limits as adapter

SCHEMES = ["rafthttp", "async+rafthttp"]
STRATEGIES = ["fixed-window", "moving-window", "sliding-window-counter"]
THREE = parse("3/hour")


class Awaited:
    """Offers the methods of a blocking or an async object for `await`."""

    def __init__(self, target: Any) -> None:
        self.target = target

    def __getattr__(self, name: str) -> Any:
        method = getattr(self.target, name)
        if inspect.iscoroutinefunction(method):
            return method
        return lambda *args, **kwargs: asyncio.to_thread(method, *args, **kwargs)


def limiter_of(storage: Awaited, strategy: str) -> Awaited:
    is_async = isinstance(storage.target, adapter.AsyncStorage)
    module = limits.aio.strategies if is_async else limits.strategies
    return Awaited(module.STRATEGIES[strategy](storage.target))


def storage_at(scheme: str, address: str, query: str = "", **options: Any) -> Awaited:
    return Awaited(storage_from_string(f"{scheme}://{address}{query}", **options))


@pytest.fixture(autouse=True)
def own_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the clients of a test end with it."""
    monkeypatch.setattr(clients, "_shared", type(clients._shared)())


@asynccontextmanager
async def lone_node() -> AsyncGenerator[Node[Any]]:
    listener = loopback_listener()
    node = Node(address=address_of(listener))
    async with served(node.mount(FastAPI()), listener):
        await node.cache.get("ready")
        yield node


def space_of(node: Node[Any], name: str = "limits") -> Any:
    return node._typed.cache.state.namespaces[name]


@pytest.mark.parametrize("scheme", SCHEMES)
async def test_each_strategy_admits_its_limit_and_reports_what_is_left(scheme: str) -> None:
    async with lone_node() as node:
        storage = storage_at(scheme, node.address)
        assert await storage.check()
        for strategy in STRATEGIES:
            limiter, began = limiter_of(storage, strategy), time.time()
            assert (await limiter.get_window_stats(THREE, "ann")).remaining == 3
            assert await limiter.hit(THREE, "ann", cost=2)
            assert await limiter.test(THREE, "ann")
            assert not await limiter.test(THREE, "ann", cost=2)
            reset, remaining = await limiter.get_window_stats(THREE, "ann")
            assert remaining == 1
            if strategy != "sliding-window-counter":  # which reports its time modulo the window
                assert began + 3599 < reset < time.time() + 3601
            hits = await asyncio.gather(*(limiter.hit(THREE, "ann") for _ in range(4)))
            assert sum(hits) == 1
            assert await limiter.hit(THREE, "bob")
            await limiter.clear(THREE, "ann")
            assert await limiter.hit(THREE, "ann", cost=3)
        await node.cache.set("page", "kept")
        assert await storage.reset() == 4
        assert await limiter.hit(THREE, "ann", cost=3)
        assert await node.cache.get("page") == "kept"
