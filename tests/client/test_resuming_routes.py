"""A write that its member holds is uploaded once, written once and answered, over each route."""

import asyncio
import socket
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from harness.servers.streaming_clients import Tally, calling
from harness.waiting import until
from rafthttp import AsyncClient, Client, Node, Outcome, RaftError
from rafthttp.client import nearby_member, resuming, streams
from rafthttp.client.order import LOCAL
from rafthttp.http import Listener
from rafthttp.http.outgoing import attempt_limit
from rafthttp.member.forwarding import proposer as member_proposer
from rafthttp.member.forwarding.proposer import Proposer
from rafthttp.member.operations import held_commands, write_batches
from rafthttp.member.operations.client_format import Resume
from rafthttp.node.member_process.clients import LocalClients
from rafthttp.raft.errors import LeadershipLostError

pytestmark = pytest.mark.slow

MARK = b"the held write"
PLACE_BYTES = 1 << 20
RESUMPTIONS = 3

ROUTES = ["thread", "loop", "request", "socket", "process"]
WRITES = {
    "set": lambda client, value: client.cache.set("key", value),
    "call": lambda client, value: client.call(Tally.add, value),
    "call_once": lambda client, value: client.call_once(f"key {len(value)}", Tally.add, value),
    "enqueue": lambda client, value: client.enqueue("task", value),
}


class Member:
    """A node that keeps marked writes waiting, and gives their first tickets at once.

    Attributes:
        uploads: how often it has got a marked write.
        proposals: how often it has passed one to its log.
        resumptions: how often a client has presented a ticket.
        failing_proposals: so many of the first proposals fail.
    """

    def __init__(self, node, monkeypatch):
        self.node = node
        self.uploads = 0
        self.proposals = 0
        self.resumptions = 0
        self.failing_proposals = 0
        self.commits = asyncio.Event()
        self.commits.set()
        self.queues = node._runner.parts().requests.admission._queues
        self._is_full = False
        self._watch_calls(monkeypatch, node.handler.forward)
        self._watch_proposals(monkeypatch)
        monkeypatch.setattr(held_commands, "_FIRST_WAIT_SECONDS", 0)
        monkeypatch.setattr(write_batches, "_SWEEP_SECONDS", 0.001)

    def _watch_calls(self, monkeypatch, handler):
        endpoint = handler.take.__self__
        self.held = endpoint._held
        decode = endpoint._decode
        bodies = []

        def count(body):
            seconds, request = decode(body)
            if isinstance(request, Resume):
                self.resumptions += 1
                return 0.001 if self.resumptions < RESUMPTIONS else seconds, request
            if MARK in body and not any(body is known for known in bodies):
                bodies.append(body)
                self.uploads += 1
            return seconds, request

        monkeypatch.setattr(endpoint, "_decode", count)

    def _watch_proposals(self, monkeypatch):
        apply = Proposer.apply
        begin_proposals = member_proposer.begin_proposals

        async def propose_later(propose, data, timeout):
            if MARK in data:
                self.proposals += 1
                await self.commits.wait()
                if self.proposals <= self.failing_proposals:
                    raise LeadershipLostError("another member leads")
            return await propose(data, timeout)

        def apply_later(proposer, raft, data, timeout):
            return propose_later(lambda *both: apply(proposer, raft, *both), data, timeout)

        def begin_later(raft):
            def propose(*both):
                return begin_proposals(raft)(*both)

            return lambda *both: asyncio.ensure_future(propose_later(propose, *both))

        monkeypatch.setattr(Proposer, "apply", apply_later)
        monkeypatch.setattr(member_proposer, "begin_proposals", begin_later)

    def block(self, place):
        self.uploads = 0
        self.proposals = 0
        self.resumptions = 0
        if place == "log":
            self.commits.clear()
            return
        self._is_full = True
        for queue in self.queues:
            assert queue.enter(PLACE_BYTES, asyncio.get_running_loop().time())

    def unblock(self):
        self.commits.set()
        if self._is_full:
            self._is_full = False
            for queue in self.queues:
                queue.fail(PLACE_BYTES, asyncio.get_running_loop().time(), ValueError())

    def is_clean(self):
        places = sum(queue.under_way_count + queue.waiting_bytes for queue in self.queues)
        return not (places or self.held._tasks or self.held._by_ticket)


async def use_local_socket(stack, node, own_host):
    """Let the client reach its node as another process of the host does."""
    clients = LocalClients(node)
    loop = asyncio.get_running_loop()

    async def serve(sock):
        with sock:
            await loop.sock_recv(sock, 1)
            await clients.serve(sock, [])

    def connect():
        ours, theirs = socket.socketpair()
        theirs.setblocking(False)
        asyncio.run_coroutine_threadsafe(serve(theirs), loop)
        return ours

    stack.push_async_callback(clients.close)
    own_host._socket._connect = connect
    own_host.attempt = own_host._socket.attempt


@asynccontextmanager
async def connected(route, monkeypatch):
    """Yield a member, and a caller whose attempts are too long for any load to end them."""
    monkeypatch.setattr(nearby_member, "connect_to_advertisement", lambda _: None)
    if route == "request":
        monkeypatch.setattr(streams, "CONNECTIONS_MAX", 0)
    async with AsyncExitStack() as stack:
        node = await stack.enter_async_context(Node(Tally, address="127.0.0.1:1", timeout=600))
        target = node
        if route not in ("socket", "process"):
            listener = await stack.enter_async_context(Listener(node.handler, "127.0.0.1", 0))
            target = [f"127.0.0.1:{listener.port}"]
        kind = Client if route == "thread" else AsyncClient
        caller = await stack.enter_async_context(calling(kind(target, timeout=600)))
        sender = caller.client.internals.get_background().sender
        sender.first_attempt_seconds = 200
        if route == "socket":
            await use_local_socket(stack, node, sender.own_host)
        for write in WRITES.values():
            await caller._run(write, caller.client, b"")
        if route in ("thread", "loop"):
            await caller.use_stream()
        assert bool(sender._pools[LOCAL]) is (route == "socket")
        member = Member(node, monkeypatch)
        stack.callback(member.unblock)
        caller.handed_over = 0
        yield member, caller


async def begin_write(member, caller, kind, place, size):
    """Return the task of a write, once its client waits with a ticket."""
    member.block(place)
    write = asyncio.ensure_future(caller._run(WRITES[kind], caller.client, MARK.ljust(size)))
    await until(lambda: member.resumptions == RESUMPTIONS or write.done(), "the write is held")
    assert not write.done(), write.result()
    if place == "log":
        await until(lambda: member.proposals, "the write is proposed")
    else:
        await until(lambda: any(queue.waiting_bytes for queue in member.queues), "the write waits")
    return write


@pytest.mark.parametrize("place", ["admission", "log"])
@pytest.mark.parametrize("route", ROUTES)
async def test_a_held_write_is_uploaded_once_written_once_and_answered(route, place, monkeypatch):
    async with connected(route, monkeypatch) as (member, caller):
        for size in (20, 20_000, 300_000):
            for kind in WRITES:
                count_before = member.node.state.value
                write = await begin_write(member, caller, kind, place, size)
                member.unblock()
                result = await write
                assert (member.uploads, member.proposals) == (1, 1), (kind, size)
                if kind.startswith("call"):
                    assert result == member.node.state.value == count_before + 1
                await until(member.is_clean, "nothing of the write is left")
            assert await member.node.cache.get("key") == MARK.ljust(size)
        assert (caller.handed_over == 0) is (route in ("thread", "loop"))


@pytest.mark.parametrize("size", [20, 20_000])
@pytest.mark.parametrize("route", ["loop", "process"])
async def test_a_member_repeats_a_held_write_whose_attempt_fails(route, size, monkeypatch):
    async with connected(route, monkeypatch) as (member, caller):
        count_before = member.node.state.value
        member.failing_proposals = 1
        write = await begin_write(member, caller, "call", "log", size)
        member.unblock()
        assert await write == count_before + 1
        assert (member.uploads, member.proposals) == (1, 2)
        await until(member.is_clean, "nothing of the write is left")


@pytest.mark.parametrize("is_moving", [True, False])
async def test_a_cancelled_write_changes_the_member_only_without_progress(is_moving, monkeypatch):
    monkeypatch.setattr(resuming, "_UNPROVEN_SHARE", 0 if is_moving else 600)
    monkeypatch.setattr(attempt_limit, "_PROGRESS_SECONDS", 600)
    async with connected("loop", monkeypatch) as (member, caller):
        contacts = caller.client.internals.get_background().sender.contacts
        forgotten = []
        write = await begin_write(member, caller, "call", "log", 20)
        monkeypatch.setattr(contacts, "forget", forgotten.append)
        write.cancel()
        await asyncio.wait([write])
        assert bool(forgotten) is not is_moving


@pytest.mark.parametrize("size", [20, 20_000])
@pytest.mark.parametrize("place", ["admission", "log"])
@pytest.mark.parametrize("route", ["loop", "socket"])
async def test_a_client_that_goes_withdraws_its_waiting_write(route, place, size, monkeypatch):
    async with connected(route, monkeypatch) as (member, caller):
        count_before = member.node.state.value
        write = await begin_write(member, caller, "call", place, size)
        write.cancel()
        await until(lambda: not member.held._tasks, "the member withdraws the write")
        member.unblock()
        await until(member.is_clean, "nothing of the write is left")
        assert await member.node.call(Tally.add) == count_before + 1


@pytest.mark.parametrize("place", ["admission", "log"])
@pytest.mark.parametrize("route", ROUTES)
async def test_a_client_that_is_closed_reports_an_unknown_outcome(route, place, monkeypatch):
    async with connected(route, monkeypatch) as (member, caller):
        write = await begin_write(member, caller, "call", place, 20)
        await caller.close()
        with pytest.raises(RaftError) as failure:
            await write
        assert failure.value.outcome is Outcome.UNKNOWN


@pytest.mark.parametrize("size", [20, 20_000])
@pytest.mark.parametrize("place", ["admission", "log"])
async def test_a_node_that_stops_ends_its_held_writes(place, size, monkeypatch):
    async with connected("process", monkeypatch) as (member, caller):
        write = await begin_write(member, caller, "call", place, size)
        await member.node.stop()
        member.unblock()
        assert member.is_clean()
        await caller.close()
        with pytest.raises(RaftError) as failure:
            await write
        assert failure.value.outcome is Outcome.UNKNOWN
