"""The storages of `limits`, with a real member in the event loop of the test."""

import asyncio
import inspect
import runpy
import socket
import sys
import time
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import limits.aio.strategies
import limits.strategies
import pytest
from fastapi import FastAPI
from limits import parse
from limits.errors import StorageError
from limits.storage import storage_from_string

from harness.servers.in_process import address_of, loopback_listener, served
from harness.servers.typed_nodes import Empty, TypedNodes
from harness.waiting import wait_until
from rafthttp import ConfigError, Node, RaftError
from rafthttp.contrib import limits as adapter
from rafthttp.contrib.clients import cluster_for
from rafthttp.host.guesses import callers
from rafthttp.http import Role, read_secrets, role_key, write_secret
from rafthttp.raft.support.log_limit import BURST_LINES, LogLimit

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
def unblocked_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let what a blocking storage notes end with the test."""
    monkeypatch.setattr(callers, "blocks_loop", False)


@asynccontextmanager
async def lone_node() -> AsyncGenerator[Node[Any]]:
    listener = loopback_listener()
    node = Node(address=address_of(listener))
    async with served(node.mount(FastAPI()), listener):
        await node.cache.get("ready")
        yield node


def space_of(node: Node[Any], name: str = "limits") -> Any:
    return node._typed.cluster.state.namespaces[name]


@pytest.mark.slow
@pytest.mark.parametrize("scheme", SCHEMES)
async def test_each_strategy_admits_its_limit_and_reports_what_is_left(scheme: str) -> None:
    async with lone_node() as node:
        storage = storage_at(scheme, node.address)
        assert await storage.check()
        for strategy in STRATEGIES:
            limiter, began = limiter_of(storage, strategy), time.time()
            assert (await limiter.get_window_stats(THREE, "ann")).remaining == 3
            assert await limiter.hit(THREE, "ann", cost=2.0)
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


@pytest.mark.slow
async def test_strategies_count_apart_and_both_storages_count_together() -> None:
    async with lone_node() as node:
        storages = [storage_at(scheme, node.address) for scheme in SCHEMES]
        for storage in storages:  # each client opens its session
            await storage.incr("session", 60)
        index = node.raft.last_index
        admitted = [
            [await limiter_of(storage, one).hit(THREE) for one in STRATEGIES]
            for storage in storages * 2
        ]
        assert admitted == [[True] * 3] * 3 + [[False] * 3]
        assert node.raft.last_index - index == 12

        await storages[0].clear(THREE.key_for())
        assert list(space_of(node).records) == ["fixed/session"]


@pytest.mark.slow
async def test_any_key_limit_and_period_of_limits_works() -> None:
    keys = ["", "ü", "a\0", "\ud800", "\ud801", "x" * 100_000, "x" * 100_000 + "y", "ü" * 1000]
    async with lone_node() as node:
        storage = storage_at("async+rafthttp", node.address)
        assert [await storage.incr(key, 60) for key in keys] == [1] * len(keys)
        assert [await storage.get(key) for key in keys] == [1] * len(keys)
        assert space_of(node).size_bytes < 300 * len(keys)
        for strategy in STRATEGIES:
            limiter = limiter_of(storage, strategy)
            assert await limiter.hit(parse(f"{10**30}/hour"))
            assert not await limiter.hit(THREE, cost=10**18 if "fixed" in strategy else 10**30)
            assert not await limiter.hit(parse("0/hour"))
            ever = parse("1 per 1000 years")
            assert [await limiter.hit(ever), await limiter.hit(ever)] == [True, False]
            assert int((await limiter.get_window_stats(ever)).reset_time) > time.time()


@pytest.mark.slow
@pytest.mark.parametrize("scheme", SCHEMES)
async def test_times_are_by_this_hosts_clock(scheme: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(adapter, "time", SimpleNamespace(time=lambda: 5000.0))
    async with lone_node() as node:
        storage = storage_at(scheme, node.address)
        assert await storage.get_expiry("key") == 5000
        assert await storage.get_moving_window("key", 9, 600) == (5000, 0)
        assert await storage.get_sliding_window("key", 600) == (0, 0, 0, 0)
        await storage.incr("key", 600)
        await storage.acquire_entry("key", 9, 600, 2)
        await storage.acquire_sliding_window_entry("key", 9, 600, 3)
        assert 5540 < await storage.get_expiry("key") <= 5600
        assert await storage.get_moving_window("key", 9, 600) == (pytest.approx(4970, abs=30), 2)
        sliding = await storage.get_sliding_window("key", 600)
        assert sliding == (0, 0, 3, pytest.approx(1170, abs=30))

        assert await storage.incr("key", 900) == 2
        assert await storage.get_expiry("key") <= 5600


async def test_a_storage_has_its_namespace_and_finds_the_members(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with lone_node() as node:
        monkeypatch.setenv("RAFTHTTP_MEMBERS", node.address)
        await storage_at("async+rafthttp", "", "?namespace=shop&size_max=1MiB").incr("key", 60)
        assert space_of(node, "shop").size_bytes_max == 1 << 20


@pytest.mark.parametrize("scheme", SCHEMES)
async def test_without_members_calls_fail_as_limits_expects(scheme: str) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        for query, error in (("", RaftError), ("&wrap_exceptions=true", StorageError)):
            storage = storage_at(scheme, address_of(closed), f"?timeout=10ms{query}")
            assert await storage.check() is False
            for strategy in STRATEGIES:
                with pytest.raises(error):
                    await limiter_of(storage, strategy).hit(THREE)
        unusable = storage_at(scheme, address_of(closed), key_file="missing.key")
        assert await unusable.check() is False


@pytest.mark.parametrize(
    ("rest", "keywords", "members", "options", "check_seconds"),
    [
        ("", {}, "", {}, 1),
        ("a:1,b:2/", {"timeout": timedelta(seconds=3)}, "a:1,b:2", {"timeout": timedelta(0, 3)}, 1),
        (
            "?timeout=0.5&path=/a%2Db&tls=no",
            {},
            "",
            {"timeout": 0.5, "path": "/a-b", "tls": None},
            0.5,
        ),
        (
            "[::1]:1?key_file=a&timeout=1",
            {"timeout": "2s"},
            "[::1]:1",
            {"key_file": "a", "timeout": 2},
            1,
        ),
    ],
)
def test_options_come_from_the_query_and_from_keywords(
    rest: str,
    keywords: dict[str, Any],
    members: str,
    options: dict[str, Any],
    check_seconds: float,
) -> None:
    storage = storage_from_string(f"async+rafthttp://{rest}", **keywords)
    assert storage._cluster is cluster_for(members, **options)
    assert storage._checks is cluster_for(members, **{**options, "timeout": check_seconds})


@pytest.mark.parametrize(
    ("rest", "keywords", "message"),
    [
        ("?ssl=true", {}, "the option tls"),
        ("a:no-port", {}, "is not HOST:PORT"),
        ("a:1/0/1", {}, "where APP has"),
        (":secret@a:1", {}, "^(?!.*secret).*a password"),
        ("?timeout=soon", {}, "timeout"),
        ("?timeout=0", {}, "timeout"),
        ("?namespace=", {}, "namespace is empty"),
        ("?size_max=big", {}, "size_max"),
        ("?wrap_exceptions=perhaps", {}, "wrap_exceptions"),
        ("?headers=a", {}, "must be a function"),
    ],
)
def test_a_wrong_setting_is_named(rest: str, keywords: dict[str, Any], message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        storage_from_string(f"async+rafthttp://{rest}", **keywords)


def test_only_the_blocking_storage_may_block_the_loop() -> None:
    storage_from_string("async+rafthttp://")
    assert not callers.blocks_loop
    storage_from_string("rafthttp://")
    assert callers.blocks_loop


@pytest.mark.parametrize("scheme", SCHEMES)
async def test_the_cause_of_a_failed_call_is_logged_but_not_without_end(
    scheme: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(adapter, "_log_limit", LogLimit(lines_max=BURST_LINES))
    monkeypatch.setenv("RAFTHTTP_ROLE", "nonsense")
    storage = storage_at(scheme, "127.0.0.1:1")
    for _ in range(BURST_LINES + 1):
        with pytest.raises(ConfigError):
            await storage.incr("key", 1)
    assert caplog.text.count("failed: ConfigError: RAFTHTTP_ROLE") == BURST_LINES


def test_a_missing_library_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "limits", None)
    with pytest.raises(ImportError, match="pip install limits"):
        runpy.run_path(adapter.__file__)


@pytest.mark.wide
async def test_flask_limiter_limits_and_outlasts_the_loss_of_the_quorum(tmp_path: Path) -> None:
    from flask import Flask
    from flask_limiter import Limiter

    def site(strategy: str, **settings: Any) -> Callable[[], Any]:
        app = Flask(strategy)
        app.config["RATELIMIT_STORAGE_URI"] = f"rafthttp://{members}?timeout=2"
        app.config["RATELIMIT_STORAGE_OPTIONS"] = {"key_file": key_file}
        app.add_url_rule("/", "page", lambda: "page")
        limiter = Limiter(lambda: "ann", default_limits=["2/hour"], strategy=strategy, **settings)
        limiter.init_app(app)
        storages.append(limiter.storage)
        return lambda: asyncio.to_thread(app.test_client().get, "/")

    storages: list[Any] = []
    async with TypedNodes(tmp_path, Empty) as nodes:
        members = ",".join(node.address for node in nodes.running.values())
        key_file = tmp_path / "client.key"
        secret = read_secrets(nodes.running[0]._host.settings().secret_file)[0]
        write_secret(key_file, role_key(secret, Role.CLIENT))
        for strategy in STRATEGIES:
            first, second = (site(strategy, headers_enabled=True) for _ in range(2))
            replies = [await first(), await second(), await first()]
            assert [one.status_code for one in replies] == [200, 200, 429]
            assert [one.headers["X-RateLimit-Remaining"] for one in replies] == ["1", "0", "0"]
            assert 3500 < int(replies[-1].headers["Retry-After"]) <= 3601

        strict = site("moving-window")
        swallowing = site("moving-window", swallow_errors=True)
        falling_back = site("moving-window", in_memory_fallback_enabled=True)
        await nodes.stop(1)
        await nodes.stop(2)
        *replies, is_healthy = await asyncio.gather(
            strict(), swallowing(), falling_back(), asyncio.to_thread(storages[0].check)
        )
        assert [one.status_code for one in replies] == [500, 200, 200]
        assert not is_healthy
        assert [(await falling_back()).status_code for _ in range(2)] == [200, 429]

        await nodes.start(1)
        await asyncio.to_thread(wait_until, storages[0].check, "the storage is healthy")
        assert (await swallowing()).status_code == 429
