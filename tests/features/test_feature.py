"""A feature in a folder of its own, `harness/inbox`, works everywhere without a change to `src`."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import msgspec
import pytest
from msgspec import msgpack
from prometheus_client import generate_latest

from harness import inbox
from harness.inbox.requests import InboxCall, Peek, Put, Take, UseInbox
from harness.inbox.state import InboxState
from harness.servers.typed_nodes import Empty, EmptyFSM, TypedNodes
from harness.servers.worker_nodes import WorkerNode
from harness.waiting import until, wait_until
from rafthttp import Client, Node, features
from rafthttp.admin import admin_app
from rafthttp.cli.commands.status import describe
from rafthttp.features.cluster_state import ClusterState
from rafthttp.host.copy import worker_parts
from rafthttp.http import ForwardRequest, Principal
from rafthttp.http.headers import Headers
from rafthttp.member import given_state
from rafthttp.member.forwarding.format import decode_answers


class WithInbox(InboxState, ClusterState, prefix="raft."):
    version = ClusterState.version + 1


@pytest.fixture(autouse=True)
def _with_inbox(monkeypatch):
    """Make the two changes that a feature needs outside its folder."""
    monkeypatch.setattr(given_state, "ClusterState", WithInbox)
    features.FOLDERS.append(inbox.__name__)
    yield
    features.FOLDERS.remove(inbox.__name__)


async def use(node, operation, **options):
    return msgpack.decode(await node._use(InboxCall(operation, **options)))


def counts_of(node):
    return node._runner.serving.features.by_name["inbox"].counts()


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Node, WorkerNode])
async def test_a_node_and_a_worker_write_read_and_wait_and_the_leader_works(kind):
    async with kind(Empty) as node:
        taking = asyncio.create_task(use(node, Take()))
        await until(lambda: "Take" in counts_of(node), "the call waits")
        await use(node, Put("first"))
        assert await taking == "first"
        for text in "abc":
            await use(node, Put(text))
        await until(lambda: len(node._typed.cluster.state.texts) == 2, "the leader has trimmed")
        assert await use(node, Peek()) == await use(node, Peek(), is_stale=True) == ["b", "c"]


def test_a_client_writes_reads_and_waits():
    with Node(Empty) as node, Client(node, timeout=60) as client, ThreadPoolExecutor() as pool:
        taking = pool.submit(client.internals.use_feature, InboxCall(Take()))
        wait_until(lambda: "Take" in counts_of(node), "the call waits")
        client.internals.use_feature(InboxCall(Put("first")))
        assert msgpack.decode(taking.result()) == "first"
        answers = [
            msgpack.decode(client.internals.use_feature(InboxCall(Put("second")))) for _ in range(2)
        ]
        assert answers == [None, "the inbox has this text already"]
        for is_stale in (False, True):
            assert msgpack.decode(
                client.internals.use_feature(InboxCall(Peek(), is_stale=is_stale))
            ) == ["second"]


async def test_a_repeated_change_of_a_client_is_applied_once():
    async with Node() as node:
        for text in "ab":
            await use(node, Put(text))
        number = (await node.open_session()).begin()
        body = msgpack.encode((30.0, UseInbox(msgpack.encode(Take()), number, False)))
        for _ in range(2):
            request = ForwardRequest("call", Headers(()), body, Principal("c"), "c")
            (answer,) = decode_answers((await node.handler.forward(request)).body, 1)
            assert msgpack.decode(answer) == "a"
        assert await use(node, Peek()) == ["b"]


async def test_an_fsm_is_refused_in_the_words_of_the_feature():
    with pytest.raises(TypeError, match="the inbox needs a StateMachine"):
        await use(Node(EmptyFSM()), Peek())


@pytest.mark.slow
async def test_operators_see_it_with_the_counts_of_a_worker(monkeypatch):
    monkeypatch.setattr(worker_parts, "_REPORT_SECONDS", 0.05)
    async with WorkerNode(Empty) as node:
        await use(node, Put("hello"))
        await until(lambda: counts_of(node.member), "the worker has reported")
        overview = msgspec.to_builtins(await node.overview())
        metrics = await asyncio.to_thread(generate_latest, node.collector)
        transport = httpx.ASGITransport(admin_app(node, allow=()))
        async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as http:
            script = (await http.get("/dashboard.js")).text
    assert overview["features"] == {"inbox": {"listed": ["hello"], "calls": 1}}
    assert list(describe(overview))[-2:] == ["text", "hello"]
    assert b'raft_inbox_calls_total{kind="Put"} 1.0' in metrics
    assert script.endswith(Path(inbox.__file__).with_name("card.js").read_text())


@pytest.mark.wide
async def test_all_members_have_its_state_and_sum_its_counts(tmp_path):
    async with TypedNodes(tmp_path, Empty) as nodes:
        first, second, third = nodes.running.values()
        await use(first, Put("hello"))
        assert await use(second, Peek()) == await use(third, Peek()) == ["hello"]
        assert (await third.overview()).features == {"inbox": {"listed": ["hello"], "calls": 3}}
