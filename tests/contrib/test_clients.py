"""How the adapters find the members, and that a test never reaches a live one."""

import asyncio
import os
import socket
import sys
from contextlib import asynccontextmanager

import pytest

from harness.servers.ports import free_ports
from rafthttp import Client, Node
from rafthttp.contrib import members
from rafthttp.contrib.clients import cluster_for, expect_blocked_loop
from rafthttp.contrib.members import find_members
from rafthttp.host.guesses import callers
from rafthttp.host.place import origin
from rafthttp.host.role import ProgramKind, Trigger
from rafthttp.raft.errors import ConfigError

THREE = ["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"]


@pytest.fixture(autouse=True)
def fresh_process(monkeypatch):
    monkeypatch.setattr(origin, "_all_nodes", [])
    monkeypatch.setattr(callers, "blocks_loop", False)
    for name in [name for name in os.environ if name.startswith("RAFTHTTP_")]:
        monkeypatch.delenv(name)


@pytest.fixture
def no_test(monkeypatch):
    monkeypatch.setattr(members, "is_test_process", lambda: False)


def at_top(**arguments):
    """Return a node that a module has created."""
    names = {"__name__": "shop", "__file__": __file__, "Node": Node, "arguments": arguments}
    exec("node = Node(**arguments)", names)
    return names.pop("node")


async def nothing(scope, receive, send):
    raise ValueError("no lifespan")


@asynccontextmanager
async def lifespan(app):
    events, sent = asyncio.Queue(), asyncio.Queue()
    task = asyncio.create_task(app({"type": "lifespan"}, events.get, sent.put))
    await events.put({"type": "lifespan.startup"})
    assert (await sent.get())["type"] == "lifespan.startup.complete"
    try:
        yield
    finally:
        await events.put({"type": "lifespan.shutdown"})
        await task


def test_equal_arguments_share_their_clients():
    assert cluster_for("a:1, b:2", timeout=1) is cluster_for(["a:1", "b:2"], timeout=1)
    assert cluster_for("") is cluster_for(None) is not cluster_for(None, timeout=1)
    with pytest.raises(ConfigError, match="timeout"):
        cluster_for(None, timeout="soon")


@pytest.mark.slow
def test_a_node_is_found_also_after_a_call_without_one(no_test):
    cache = cluster_for(None).blocking.namespace("pages")
    with pytest.raises(ConfigError, match=r"Node\(\).*RAFTHTTP_MEMBERS"):
        cache.get("key")
    for _ in range(2):
        with Node() as node, Client(node) as client:
            assert cache.incr("key") == 1
            assert client.cache.namespace("pages").get("key") == 1


def test_of_several_nodes_every_process_takes_the_one_at_the_path(no_test):
    usual, other, unserved = at_top(), at_top(path="/other"), at_top()
    usual.mount(nothing)
    with other:
        assert find_members([], None) is usual is not unserved
        assert find_members([], "/other") is other


def test_without_a_node_the_member_of_this_host_comes_first(no_test, monkeypatch):
    monkeypatch.setenv("RAFTHTTP_MEMBERS", ",".join(THREE))
    assert find_members([], None) == THREE
    monkeypatch.setenv("RAFTHTTP_ADDRESS", THREE[1])
    addresses, _ = Client(find_members([], None)).internals.settings.find_members()
    assert addresses == [THREE[1], THREE[0], THREE[2]]
    assert origin.all_nodes() == []


def test_a_list_stands_for_the_node_of_its_cluster_alone(no_test):
    node = at_top(address=THREE[0], members=THREE)
    assert find_members([f"http://{THREE[0]}"], None) is find_members(THREE[1:], None) is node
    assert find_members(["127.0.0.1:4"], None) == ["127.0.0.1:4"]


@pytest.mark.parametrize("bound", ["127.0.0.1", "0.0.0.0"])
def test_a_worker_knows_its_own_port_by_any_name(no_test, bound, monkeypatch):
    monkeypatch.setitem(sys.modules, "gunicorn.arbiter", sys)
    with socket.socket() as port:
        port.bind((bound, 0))
        own, other = f"localhost:{port.getsockname()[1]}", f"127.0.0.1:{free_ports(1)[0]}"
        assert find_members([own, other], None) == [other]
        with pytest.raises(ConfigError, match="would wait for itself"):
            find_members([own], None)
        with Client(Node(address=own)) as client:
            assert not client.internals.get_background().own_host.admits(own)
        node = at_top()
        node.mount(nothing)
        with node:
            assert find_members([own], None) is node


def test_a_test_runs_the_node_in_memory_and_says_so_once(tmp_path, caplog):
    node = at_top(address=THREE[0], members=THREE, data_dir=tmp_path / "live")
    node.wsgi(lambda environ, start_response: [])
    try:
        assert find_members(THREE, None) == THREE
        assert cluster_for(None).blocking.incr("key") == 1
        with Client(node) as client:
            assert client.cache.get("key") == 1
        assert find_members([], None) is node
        assert find_members(THREE, None) == THREE
        assert caplog.text.count("member in memory") == 1
    finally:
        node._thread.exit()
    assert not (tmp_path / "live").exists()


@pytest.mark.slow
@pytest.mark.parametrize("is_member_host", [False, True])
def test_a_test_without_a_node_has_a_member_of_its_own(monkeypatch, is_member_host):
    if is_member_host:
        monkeypatch.setenv("RAFTHTTP_ADDRESS", THREE[0])
    cache = cluster_for(None).blocking
    assert cache.incr("logins") == 1
    node = at_top()
    node.process.run_on_thread()  # as the first view with `Client(node)` does
    assert cache.incr("logins") == 2
    with node:
        assert cache.incr("logins") == 1


def test_a_test_without_a_node_asks_the_members_in_the_variables(monkeypatch):
    assert cluster_for(None).blocking.add("key", "of an earlier test, in memory")
    monkeypatch.setenv("RAFTHTTP_MEMBERS", ",".join(THREE))
    assert find_members([], None) == THREE
    monkeypatch.setenv("RAFTHTTP_ADDRESS", THREE[1])
    (host := find_members([], None)._host).serve(Trigger.REQUEST, ProgramKind.TEST)
    assert (host.settings().address, host.private_place) == (THREE[1], None)
    assert not host.is_wsgi_worker


@pytest.mark.parametrize("create", [at_top, Node])
def test_a_test_with_a_node_ignores_the_variables(monkeypatch, create):
    monkeypatch.setenv("RAFTHTTP_MEMBERS", ",".join(THREE))
    (node := create()).mount(nothing)
    assert cluster_for(None).blocking.incr("key") == 1
    assert node._runner.serving is None


async def test_a_server_without_a_socket_is_no_test(no_test, monkeypatch):
    monkeypatch.setattr(callers, "_TESTS", ())
    monkeypatch.setattr(callers, "served_addresses", list)
    expect_blocked_loop()
    async with lifespan(at_top().mount(nothing)):
        with pytest.raises(RuntimeError, match="would block the event loop"):
            cluster_for(None).blocking.incr("key")


@pytest.mark.slow
async def test_a_blocking_call_on_the_loop_of_the_node_fails_at_once():
    expect_blocked_loop()
    caches = cluster_for(None)
    async with Node() as node:
        with pytest.raises(RuntimeError, match="workers=True or RAFTHTTP_WORKERS=1"):
            caches.blocking.incr("key")
        assert await caches.on_loop.incr("key") == 1
        assert await asyncio.to_thread(caches.blocking.incr, "key") == 2
        assert await node.cache.get("key") == 2


@pytest.mark.slow
async def test_under_a_test_client_a_call_may_block_the_loop():
    node, cache = at_top(), cluster_for(None).blocking
    app = node.mount(nothing)
    expect_blocked_loop()
    assert cache.incr("key") == 1
    async with lifespan(app):
        assert cache.incr("key") == 2
        assert await asyncio.to_thread(cache.incr, "key") == 3
        assert await node.cache.incr("the node works, too") == 1


def test_only_a_node_that_can_have_workers_and_has_no_setting_gets_them_unasked(monkeypatch):
    assert at_top()._host.may_choose_workers()
    assert not at_top(workers=False)._host.may_choose_workers()
    assert not Node()._host.may_choose_workers()
    monkeypatch.setenv("RAFTHTTP_WORKERS", "0")
    assert not at_top()._host.may_choose_workers()
