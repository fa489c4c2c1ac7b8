"""`Client(node)` in the node's own process, and without any member."""

import asyncio
import socket
import sys
import time
from contextlib import closing

import pytest

from harness.processes.program import Program
from harness.servers.ports import free_ports
from harness.servers.streaming_clients import Tally, calling
from harness.waiting import until
from rafthttp import AsyncClient, Client, Node, StateMachine, command, query
from rafthttp.client import own_host, sender
from rafthttp.client.connection import CallConnection
from rafthttp.client.order import LOCAL
from rafthttp.host.place.starting import Starting
from rafthttp.http import Listener
from rafthttp.raft.errors import ConfigError, Outcome, ShutdownError, TimedOutError


class Counter(StateMachine):
    count: int = 0

    @command
    def add(self) -> int:
        self.count += 1
        return self.count

    @query
    def get(self) -> int:
        return self.count


@pytest.fixture(autouse=True)
def no_grace(monkeypatch):
    monkeypatch.setattr(own_host, "GRACE_SECONDS", 0)


async def test_threads_and_coroutines_reach_a_node_of_their_process_without_a_port():
    async with Node(Counter) as node, AsyncClient(node) as client:
        assert await client.call(Counter.add) == 1
        assert await client.call_once("key", Counter.add) == 2
        blocking = Client(node)
        assert await asyncio.to_thread(blocking.call_once, "key", Counter.add) == 2
        await asyncio.to_thread(blocking.close)
        async with client.lock("one"):
            with pytest.raises(TimedOutError, match="client-"):
                async with node.lock("one", timeout=0):
                    pass


async def test_a_node_of_this_process_hides_a_member_to_which_a_connection_is_left():
    ours, theirs = socket.socketpair()
    with theirs:
        async with Node(Tally) as node, calling(AsyncClient(node)) as caller:
            caller.pool(LOCAL).give_back(CallConnection(ours.detach()))
            assert await caller.call_stale(Tally.get) == 0
        assert theirs.recv(100) == b""


async def test_a_blocking_call_on_the_loop_of_its_node_is_refused():
    async with Node(Counter) as node:
        with Client(node) as client:
            with pytest.raises(RuntimeError, match="use AsyncClient"):
                client.call(Counter.add)
            with pytest.raises(RuntimeError, match="use AsyncClient"), client.lock("one"):
                pass
        assert node.state.count == 0


async def test_another_process_asks_by_http_with_the_settings_of_the_node(tmp_path):
    (port,) = free_ports(1)
    secret = tmp_path / "secret"
    secret.touch(0o600)
    secret.write_text("0123456789abcdef" * 2)
    asked = []

    async def headers():
        asked.append(1)
        return {}

    settings = {"address": f"127.0.0.1:{port}", "secret_file": secret, "path": "/inner/raft"}
    async with (
        Node(Counter, **settings) as node,
        Listener(node.handler, "127.0.0.1", port, path=node.path),
        AsyncClient(Node(Counter, headers=headers, **settings)) as client,
    ):
        assert await client.call(Counter.add) == 1
        await until(lambda: node.state.count == 1)
    assert asked


@pytest.mark.parametrize("members", [0, 3])
def test_without_a_member_the_error_is_definite_and_names_the_remedy(tmp_path, members):
    addresses = [f"127.0.0.1:{port}" for port in free_ports(members)]
    node = Node(Counter, members=addresses, data_dir=tmp_path / "data")
    with Client(node, timeout=200) as client:
        with pytest.raises(ShutdownError, match="Start it with `rafthttp member") as caught:
            client.call(Counter.add)
        assert caught.value.outcome is Outcome.DEFINITE
        assert all(address in str(caught.value) for address in addresses)
        with pytest.raises(ShutdownError, match="was not taken"), client.lock("one"):
            pass
    assert not (tmp_path / "data").exists()


def test_a_script_waits_for_a_member_that_is_starting(tmp_path):
    node = Node(Counter, data_dir=tmp_path)
    node._host.place().prepare()  # on macOS, `tmp_path` is too long to be that place
    with (
        closing(Starting.lock(node._host.place().starting)),
        Client(node, timeout=0.3) as client,
        pytest.raises(TimedOutError, match="nothing was done"),
    ):
        client.call(Counter.get)


class Slow(StateMachine):
    @query
    def runs(self) -> int:
        RUNS.append(time.sleep(0.2))  # a query that takes long
        return len(RUNS)


RUNS = []


def test_a_slow_call_is_not_sent_to_the_only_member_again(monkeypatch):
    monkeypatch.setattr(sender, "_ATTEMPT_SECONDS", 0.05)
    with Node(Slow) as node, Client(node, timeout=100) as client:
        assert client.call(Slow.runs) == 1


def test_a_node_that_does_not_fit_is_refused_at_once():
    with pytest.raises(ConfigError, match="leave it out"):
        Client(Node(Counter, path="/a"), path="/b")


@pytest.mark.wide
def test_importing_the_client_loads_no_node_and_no_consensus_core():
    program = "import sys; from rafthttp import Client; Client(['a:1']); print(*sys.modules)"
    loaded = Program.check_output([sys.executable, "-c", program], text=True).split()
    assert not {"rafthttp.node.node", "rafthttp.member.parts", "rafthttp.host.host"} & {*loaded}
    assert not {"rafthttp.raft.core", "rafthttp.raft.runtime.driver"} & {*loaded}
