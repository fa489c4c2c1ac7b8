"""Calls over a link of 100 kB/s, in virtual time: who waits for them, and who does not."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from harness.clocks.virtual_time import in_virtual_time
from rafthttp.http.incoming.budgets import CallBudget
from rafthttp.http.incoming.calls import CallServer
from rafthttp.http.messages import ForwardResponse
from rafthttp.http.outgoing.attempt_limit import AttemptLimit
from rafthttp.http.outgoing.requests import MemberClient
from rafthttp.member.forwarding.format import decode_commands, encode_answers
from rafthttp.member.forwarding.requests import LeaderClient, MemberRequests
from rafthttp.raft.errors import RaftError, RequestRefusedError
from rafthttp.raft.types import Leader, State

LEADER = Leader("n1", "127.0.0.1:1")


class SlowEnd:
    """One end of a stream. It delivers 10 kB in each tenth of a second."""

    peer = "the other end"
    peer_id = None
    client = None
    is_tls = False
    is_closing = False
    sent_bytes = 0

    def start(self, receiver):
        self.receiver = receiver

    def write(self, data):
        if data:
            asyncio.get_running_loop().call_later(0.1, self._deliver, memoryview(data))

    def _deliver(self, data):
        if not self.is_closing:
            piece = bytes(data[:10_000])
            self.sent_bytes += len(piece)
            self.other.receiver.data_received(piece)
            self.write(data[10_000:])

    def abort(self):
        self.is_closing = True
        self.other.is_closing = True

    close = abort


def slow_link():
    near = SlowEnd()
    far = SlowEnd()
    near.other = far
    far.other = near
    return near, far


@asynccontextmanager
async def following(answer_bytes=1, peer_id="n2", idle_seconds=None):
    """Yield a follower's requests, and its end of the link. The leader gives a call 10 s."""
    near, far = slow_link()
    far.peer_id = peer_id

    async def answer(_op, body):
        answers = [bytes(answer_bytes) for _ in decode_commands(body)]
        return ForwardResponse(200, encode_answers(answers))

    async def dial(*_):
        return near

    server = CallServer(CallBudget(10, 1 << 24), idle_seconds=idle_seconds)
    server.serve(far, answer, 10)
    layer = SimpleNamespace(dial_calls=dial, spares=SimpleNamespace(was_spare=lambda _: False))
    client = LeaderClient(layer, lambda _: LEADER.address, pending_bytes_max=1, applies_once=True)
    raft = SimpleNamespace(id="n2", state=State.FOLLOWER, leader_with_id=lambda: LEADER)
    requests = MemberRequests(raft, client, command_size_bytes_max=1, sessions=True, timeout=10)
    try:
        yield requests, near
    finally:
        await client.close()
        await server.close()


@pytest.mark.parametrize(("command_bytes", "answer_bytes"), [(800_000, 1), (1, 800_000)])
@in_virtual_time
async def test_one_attempt_carries_what_needs_eight_of_ten_seconds(command_bytes, answer_bytes):
    async with following(answer_bytes) as (requests, _):
        assert len(await requests.attempt(bytes(command_bytes), 10)) == answer_bytes


@in_virtual_time
async def test_a_command_that_cannot_arrive_in_time_gets_only_half_of_it():
    async with following() as (requests, link):
        with pytest.raises(RaftError, match="no answer"):
            await requests.attempt(bytes(1_200_000), 10)
        assert link.sent_bytes == pytest.approx(500_000, abs=10_000)


@in_virtual_time
async def test_a_large_command_of_a_client_gets_the_time_of_its_whole_call():
    async with following() as (requests, _):
        with AttemptLimit(8, asyncio.get_running_loop().time):
            assert await requests.attempt(bytes(600_000), 1.6) == bytes(1)


@in_virtual_time
async def test_only_a_sender_with_a_key_may_send_for_longer_than_the_servers_timeout():
    async with following() as (requests, _):
        assert await requests.attempt(bytes(1_500_000), 60) == bytes(1)
    async with following(peer_id=None) as (requests, link):
        with pytest.raises(RaftError, match="no answer"):
            await requests.attempt(bytes(1_500_000), 60)
        assert link.sent_bytes == pytest.approx(1_000_000, abs=10_000)


@in_virtual_time
async def test_a_request_without_a_stream_goes_on_in_both_directions():
    near, far = slow_link()
    body = bytes(399_999) + b"!"

    def respond(data):
        if data.endswith(b"!"):
            far.write(b"HTTP/1.1 200 OK\r\nContent-Length: 400000\r\n\r\n" + body)

    async def dial(*_):
        return near

    far.start(SimpleNamespace(data_received=respond))
    client = MemberClient("/raft", dial)
    client._dial = dial
    with AttemptLimit(10, asyncio.get_running_loop().time):
        response = await client.call("a:1", "PUT", "", body, 2, response_size_bytes_max=1 << 20)
    assert response.body == body
    await client.close()


@in_virtual_time
async def test_a_stream_is_idle_only_after_its_answer_has_flowed():
    async with following(answer_bytes=1_500_000, idle_seconds=3) as (requests, link):
        assert len(await requests.attempt(b"small", 60)) == 1_500_000  # takes 15 s
        assert not link.is_closing
        await asyncio.sleep(2 * 3 + 1)
        assert link.is_closing


@in_virtual_time
async def test_only_a_signed_body_that_keeps_the_least_rate_gets_more_time():
    budget = CallBudget(1, 1 << 20)
    signature = SimpleNamespace(covers=lambda _: True)

    async def count_bytes(body):
        return len(body)

    async def receive(signature, bytes_each_second):
        sizes = iter(bytes_each_second)

        async def read_chunk():
            await asyncio.sleep(1)
            return bytes(next(sizes, 0))

        request = SimpleNamespace(signature=signature, read_chunk=read_chunk)
        return await budget.run(request, 10, count_bytes)

    fast = [30_000] * 12  # the least rate is about 26 kB/s
    slow = [20_000] * 12
    assert await receive(signature, fast + fast) == 720_000
    for refused in [(None, fast), (signature, slow), (signature, fast + slow)]:
        with pytest.raises(RequestRefusedError, match="did not arrive in time"):
            await receive(*refused)
    assert (budget.calls, budget.size_bytes) == (0, 0)
