"""The calls of one turn travel together, and none of them changes the answer of another."""

import asyncio
import copy
import random
from collections import Counter
from contextlib import asynccontextmanager

import pytest
from msgspec import msgpack

from harness.waiting import until
from rafthttp import Node, Outcome, StateMachine, command, query
from rafthttp.client.feature_call import SendableUse
from rafthttp.client.invocation import Invocation
from rafthttp.features.cache.requests import CacheRequests
from rafthttp.features.queues import calls, operations, records
from rafthttp.features.requests import split_index
from rafthttp.http import ForwardRequest, Principal
from rafthttp.http.headers import Headers
from rafthttp.member.forwarding.admission import SIZE_BYTES_MIN
from rafthttp.member.forwarding.format import decode_answers
from rafthttp.member.forwarding.requests import MemberRequests
from rafthttp.member.operations.clients import ClientEndpoint
from rafthttp.raft.errors import LeadershipLostError, OverloadedError, RaftError
from rafthttp.state.sessions.envelope import SessionRequest

CACHE = CacheRequests.of("default", None)


class Till(StateMachine):
    total: int = 0

    @command
    def add(self, amount: int, note: bytes = b"") -> int:
        if amount < 0:
            raise ValueError(f"{amount} is negative")
        self.total += amount
        return self.total

    @query
    def times(self, factor: int) -> int:
        return self.total * factor


class Use(SendableUse):
    def result(self, answer):
        return self._call.result(split_index(answer)[0])


class Member:
    """A node whose clients call in one turn.

    Attributes:
        batches: how many commands each first attempt had.
        reads: how many read indexes were asked for.
        answers_pass: while it is clear, a batch is in the log, but lacks its answers.
        lost: the positions whose answers the next batch loses.
    """

    def __init__(self, node, session):
        self.node = node
        self.session = session
        self.requests = node._runner.parts().requests
        self.batches = []
        self.reads = 0
        self.answers_pass = asyncio.Event()
        self.answers_pass.set()
        self.lost = []

    def start(self, call, seconds=60.0):
        if call.needs_number and call.request_id is None:
            call.request_id = self.session.begin()
        return asyncio.ensure_future(self._ask(call, seconds))

    async def _ask(self, call, seconds):
        body = msgpack.encode((seconds, call.request(is_described=True)))
        request = ForwardRequest("call", Headers(()), body, Principal("a"), "a")
        response = await self.node.handler.forward(request)
        if response.status != 200:
            return response.status
        (answer,) = decode_answers(response.body, 1)
        if isinstance(answer, Exception):
            raise answer
        return call.result(answer)

    def add(self, amount, seconds=60.0):
        return self.start(Invocation(Till.add, (amount,), {}, None), seconds)


@asynccontextmanager
async def open_member(monkeypatch):
    attempt_all = MemberRequests.attempt_all
    read_index = MemberRequests.read_index

    async def attempt_and_hold(requests, envelopes, timeout):
        member.batches.append(len(envelopes))
        answers = await attempt_all(requests, envelopes, timeout)
        await member.answers_pass.wait()
        while member.lost:
            answers[member.lost.pop()] = LeadershipLostError("the answer is lost")
        return answers

    def count_read(requests, timeout):
        member.reads += timeout == 60
        return read_index(requests, timeout)

    async with Node(Till, timeout=59) as node:
        await node.cache.set("first", 1)
        await node.call(Till.add, 0)
        member = Member(node, await node.open_session())
        monkeypatch.setattr(MemberRequests, "attempt_all", attempt_and_hold)
        monkeypatch.setattr(MemberRequests, "read_index", count_read)
        try:
            yield member
        finally:
            member.answers_pass.set()


async def test_the_writes_of_a_turn_are_one_batch_with_an_entry_for_each(monkeypatch):
    async with open_member(monkeypatch) as member:
        commands_before = member.requests.commands
        writes = [member.add(amount) for amount in (1, 10, 100)]
        writes.append(member.start(Use(CACHE.store("a", b"1", None, True))))
        writes.append(member.start(Use(calls.put("mail", b"hello"))))
        assert (await asyncio.gather(*writes))[:3] == [1, 11, 111]
        assert await member.add(1000) == 1111
        assert member.batches == [5, 1]
        assert member.requests.commands - commands_before == 6
        assert await member.node.cache.get("a") == b"1"


async def test_the_reads_of_a_turn_share_a_read_index(monkeypatch):
    async with open_member(monkeypatch) as member:
        await member.add(7)
        reads = [member.start(Invocation(Till.times, (factor,), {}, None)) for factor in (1, 2, 3)]
        reads.append(member.start(Use(CACHE.get("first", None, False))))
        assert await asyncio.gather(*reads) == [7, 14, 21, 1]
        assert member.reads == 1


def draw_call(rng, member, number):
    """Return a call, and what it must give whatever its neighbours are."""
    key = f"key-{number}"
    match rng.choice(("count", "absent", "refused", "malformed", "large", "query", "wrong")):
        case "count":
            return Use(CACHE.incr(key, number, None, True)), number
        case "absent":
            return Use(CACHE.get(key, number, False)), number
        case "refused":
            return Invocation(Till.add, (-number,), {}, None), f"{-number} is negative"
        case "malformed":
            call = Invocation(Till.add, (1,), {}, None)
            call.request_id = SessionRequest(b"short", 1, 1)
            return call, 400
        case "large":
            return Invocation(Till.add, (0, bytes(rng.choice((8100, 20_000)))), {}, None), 5
        case "query":
            return Invocation(Till.times, (number,), {}, None), 5 * number
        case _:
            call = Invocation(Till.add, (1,), {}, None)
            call.request_id = SessionRequest(bytes(16), 1, 1)
            return call, "the session of this request has expired, or was never opened"


def describe(answer):
    """Return a result, or the cause of an error. After a lost answer, more text precedes that."""
    return str(answer).rpartition(": ")[2] if isinstance(answer, Exception) else answer


@pytest.mark.parametrize("seed", range(3))
async def test_each_call_of_a_mixed_turn_gets_its_own_answer(monkeypatch, seed):
    rng = random.Random(seed)
    async with open_member(monkeypatch) as member:
        await member.add(5)
        drawn = [draw_call(rng, member, number) for number in range(1, 41)]
        member.lost = [1, 4]
        tasks = [member.start(call) for call, _ in drawn]
        answers = await asyncio.gather(*tasks, return_exceptions=True)
        assert list(map(describe, answers)) == [expected for _, expected in drawn]
        assert max(member.batches) >= 8
        assert await member.node.call(Till.times, 1) == 5


async def test_a_write_whose_answer_is_lost_is_repeated_and_applied_once(monkeypatch):
    async with open_member(monkeypatch) as member:
        member.lost = [1]
        assert await asyncio.gather(*map(member.add, (1, 10, 100))) == [1, 11, 111]
        assert member.node.state.total == 111
        assert member.requests._admission.queue_for(0).under_way_bytes == 0


async def test_a_refused_repetition_is_not_called_definite_and_holds_up_nobody(monkeypatch):
    may_refuse = asyncio.Event()

    async def refuse(*_):
        await may_refuse.wait()
        raise OverloadedError("too many")

    async with open_member(monkeypatch) as member:
        member.lost = [0]
        with monkeypatch.context() as patch:
            patch.setattr(MemberRequests, "attempt", refuse)
            repeated = member.add(1)
            assert await member.add(10) == 11
            queue = member.requests._admission.queue_for(0)
            assert queue.under_way_bytes >= SIZE_BYTES_MIN  # it keeps its place meanwhile
            may_refuse.set()
            with pytest.raises(RaftError) as caught:
                await repeated
        assert caught.value.outcome is Outcome.UNKNOWN
        assert member.requests.failures == Counter([Outcome.UNKNOWN])


async def test_calls_with_other_timeouts_are_other_batches(monkeypatch):
    async with open_member(monkeypatch) as member:
        await asyncio.gather(member.add(1, 60), member.add(1, 30), member.add(1, 60))
        assert member.batches == [2, 1]


async def test_a_client_that_goes_ends_no_other_call(monkeypatch):
    async with open_member(monkeypatch) as member:
        member.answers_pass.clear()
        gone = member.add(1)
        staying = member.add(10)
        await until(lambda: member.batches == [2])
        gone.cancel()
        await asyncio.wait([gone])
        member.answers_pass.set()
        assert await staying == 11
        assert member.requests._admission.queue_for(0).under_way_bytes == 0


async def test_the_admission_counts_each_write_and_lets_a_consumer_pass(monkeypatch):
    async with open_member(monkeypatch) as member:
        queue = member.requests._admission.queue_for(0)
        window = int(queue._window_bytes) // SIZE_BYTES_MIN
        member.answers_pass.clear()
        writes = [member.add(1) for _ in range(window + 3)]
        join = operations.Join(f"{records.CLAIM_PREFIX}a", "host", 60.0)
        writes.append(member.start(Use(calls.QueueCall(join, int))))
        await until(lambda: queue.waiting_bytes == 3 * SIZE_BYTES_MIN)
        assert queue.under_way_bytes == window * SIZE_BYTES_MIN
        assert member.batches == [window + 1]
        member.answers_pass.set()
        assert sorted((await asyncio.gather(*writes))[:-1]) == list(range(1, window + 4))


async def test_calls_are_answered_although_the_rules_change_meanwhile(monkeypatch):
    async with open_member(monkeypatch) as member:
        member.answers_pass.clear()
        write = member.add(3)
        await until(lambda: member.node.state.total == 3)
        fsm = member.node._typed.fsm
        fsm.rules = copy.copy(fsm.rules)
        member.answers_pass.set()
        assert await write == 3
        assert member.node.state.total == 3


async def test_a_leader_that_may_hold_commands_back_makes_no_batch(monkeypatch):
    async with open_member(monkeypatch) as member:
        monkeypatch.setattr(member.node._typed.fsm, "refused_commands", {"gone"})
        assert await asyncio.gather(member.add(1), member.add(10)) == [1, 11]
        assert member.batches == []


async def test_a_batch_gives_the_same_bytes_as_calls_that_go_alone(monkeypatch):
    async def run_all():
        async with open_member(monkeypatch) as member:
            answers = []
            for call in (
                Use(CACHE.store("a", b"1", None, False)),
                Use(CACHE.store("a", b"2", None, False)),
                Use(CACHE.incr("a", 1, None, True)),
                Use(CACHE.get("a", None, False)),
                Use(CACHE.get("a", None, True)),
                Use(calls.put("mail", b"hello")),
                Invocation(Till.add, (2,), {}, "key"),
                Invocation(Till.add, (2,), {}, "key"),
                Invocation(Till.add, (3,), {}, "key"),
            ):
                (answer,) = await asyncio.gather(member.start(call), return_exceptions=True)
                answers.append(repr(answer))
            return answers, len(member.batches)

    batched, count = await run_all()
    monkeypatch.undo()
    monkeypatch.setattr(ClientEndpoint, "_is_ordinary", lambda *_: False)
    assert count == 7
    assert await run_all() == (batched, 0)


def test_a_batch_of_queues_checks_the_latest_of_their_versions():
    versions = [value for name, value in vars(records).items() if name.endswith("_SINCE")]
    assert max(versions) == records.ALL_SINCE
