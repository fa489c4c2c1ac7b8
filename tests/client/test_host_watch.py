"""A client leaves a vanished host within a second, and stays with a living one on any link."""

import asyncio
import math
import random
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from harness.clocks.virtual_time import in_virtual_time
from rafthttp.client import host_watch, knocks
from rafthttp.client.host_watch import HostWatch
from rafthttp.client.pool import Pool
from rafthttp.http.outgoing.attempt_limit import AttemptLimit
from rafthttp.raft.errors import PeerUnreachableError
from rafthttp.raft.transport import knock
from rafthttp.support.supervisor import BackgroundTasks

ADDRESS = "member:8100"
PEER = ("192.0.2.1", 8100)


def now():
    return asyncio.get_running_loop().time()


class Connection:
    client = PEER
    is_aborted = False

    def abort(self):
        self.is_aborted = True

    def close(self):
        pass


class Network:
    """The links to the member and to another one. A vanished host is infinitely far away."""

    def __init__(self):
        self.round_trip = 0.001
        self.other_round_trip = 0.001
        self.look_up_seconds = 0.0
        self.loses_packet = lambda: False
        self.knock_count = 0

    async def open_connection(self, _factory, *peer):
        assert peer == PEER
        self.knock_count += 1
        is_lost = self.loses_packet() or self.loses_packet()
        await pass_time(math.inf if is_lost else self.round_trip)
        return Connection(), None

    async def dial(self, _address, _seconds):
        await pass_time(self.look_up_seconds + self.round_trip)
        return Connection()

    async def another_answers(self):
        await pass_time(min(2 * self.other_round_trip, 2))
        return self.other_round_trip < 1


async def pass_time(seconds):
    await (asyncio.Event().wait() if seconds == math.inf else asyncio.sleep(seconds))


@pytest.fixture
def network(monkeypatch):
    for module in (host_watch, knocks):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=now))
    monkeypatch.setattr(knocks, "_SHARED", {})
    network = Network()
    monkeypatch.setattr(knock, "open_connection", network.open_connection)
    return network


class Client:
    def __init__(self, network):
        self.tasks = BackgroundTasks("client")
        self.pool = Pool(self.tasks)
        self.left_at = []
        self.watch = HostWatch(ADDRESS, self.pool, network.another_answers, self.leave, self.tasks)

    def leave(self):
        self.left_at.append(now())

    async def wait_for_response(self, seconds, limit=None):
        with self.watch.awaiting_response(limit or AttemptLimit(0, now)):
            await asyncio.sleep(seconds)


@asynccontextmanager
async def connected(network):
    client = Client(network)
    client.connection = await client.watch.dial(network.dial, 10)
    try:
        yield client
    finally:
        await client.tasks.close()
        client.pool.close()


@pytest.mark.parametrize("waited_seconds", [0, 0.1, 0.39, 0.41, 0.6, 0.81, 3.3])
@in_virtual_time
async def test_a_call_or_long_poll_ends_soon_after_its_host_vanishes(network, waited_seconds):
    async with connected(network) as client:
        waiting = asyncio.create_task(client.wait_for_response(5))
        await asyncio.sleep(waited_seconds)
        network.round_trip = math.inf
        await asyncio.sleep(0.75)
        assert len(client.left_at) == 1
        assert client.connection.is_aborted
        assert client.watch.has_vanished
        await waiting


@in_virtual_time
async def test_a_new_connection_fails_and_a_later_one_shows_that_the_host_is_back(network):
    async with connected(network) as client:
        network.round_trip = math.inf
        began = now()
        with (
            pytest.raises(PeerUnreachableError, match="has stopped answering"),
            client.watch.awaiting_response(AttemptLimit(0, now)),
        ):
            await client.watch.dial(network.dial, 2)
        assert now() - began < 0.75
        network.round_trip = 0.001
        await client.watch.dial(network.dial, 2)
        assert not client.watch.has_vanished


@in_virtual_time
async def test_quick_calls_and_an_idle_client_make_no_knock(network):
    async with connected(network) as client:
        for _ in range(20):
            await client.wait_for_response(0.3)
        await asyncio.sleep(10)
        assert network.knock_count == 0
        assert client.tasks.tasks == []


@pytest.mark.parametrize("round_trip", [0.001, 0.1, 0.3, 0.8])
@pytest.mark.parametrize("look_up_seconds", [0, 5])
@in_virtual_time
async def test_a_busy_member_stays_at_any_distance_with_lost_packets(
    network, round_trip, look_up_seconds
):
    chance = random.Random(1)
    network.round_trip = round_trip
    network.look_up_seconds = look_up_seconds
    network.loses_packet = lambda: chance.random() < 0.05
    async with connected(network) as client:
        await client.wait_for_response(60)
        assert network.knock_count > 20
        assert client.left_at == []


@pytest.mark.parametrize("round_trip", [0.2, 0.5, 0.9, 3, math.inf])
@in_virtual_time
async def test_the_member_stays_if_the_clients_own_link_is_suddenly_full(network, round_trip):
    async with connected(network) as client:
        network.round_trip = network.other_round_trip = round_trip
        await client.wait_for_response(20)
        assert network.knock_count > 5
        assert client.left_at == []


@in_virtual_time
async def test_the_member_stays_while_the_queue_of_its_own_link_grows(network):
    async with connected(network) as client:
        waiting = asyncio.create_task(client.wait_for_response(10))
        while not waiting.done():
            network.round_trip += 0.02
            await asyncio.sleep(0.1)
        assert client.left_at == []


@pytest.mark.parametrize("sign", ["other answers", "a transfer"])
@in_virtual_time
async def test_lost_knocks_do_not_count_while_something_else_arrives(network, sign):
    async with connected(network) as client:
        network.loses_packet = lambda: True
        limit = AttemptLimit(10, now)
        limit.start(2, 1)
        waiting = asyncio.create_task(client.wait_for_response(5, limit))
        while not waiting.done():
            await asyncio.sleep(0.6)
            if sign == "a transfer":
                limit.note_received(1000, 1_000_000)
            else:
                await client.wait_for_response(0)
        assert client.left_at == []


@in_virtual_time
async def test_the_clients_of_a_process_share_their_knocks(network):
    async with connected(network) as ann, connected(network) as bob, connected(network) as eve:
        clients = [ann, bob, eve]
        waiting = asyncio.gather(*(client.wait_for_response(5) for client in 10 * clients))
        await asyncio.sleep(4.1)
        assert network.knock_count == 10  # one in 0.4 s
        network.round_trip = math.inf
        await asyncio.sleep(0.8)
        assert [len(client.left_at) for client in clients] == [1, 1, 1]
        await waiting


@in_virtual_time
async def test_no_knock_is_made_while_calls_on_other_streams_get_answers(network):
    async with connected(network) as client:
        waiting = asyncio.create_task(client.wait_for_response(5))
        while not waiting.done():
            client.pool.answered_at = now()  # as `Pool.give_back` does
            await asyncio.sleep(0.1)
        assert network.knock_count == 0
