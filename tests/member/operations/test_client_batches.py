"""The calls of one turn travel together, and none of them changes the answer of another."""

import asyncio
import copy
import gc
import random
import weakref
from collections import Counter
from contextlib import asynccontextmanager
from functools import partial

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
from rafthttp.member.forwarding import proposer as member_proposer
from rafthttp.member.forwarding.admission import SIZE_BYTES_MIN
from rafthttp.member.forwarding.format import decode_answers
from rafthttp.member.forwarding.requests import MemberRequests
from rafthttp.member.operations.clients import ClientEndpoint
from rafthttp.member.operations.write_batches import WriteBatches
from rafthttp.raft.errors import CommandError, LeadershipLostError, OverloadedError, RaftError
from rafthttp.state.sessions.envelope import SessionRequest

CACHE = CacheRequests.of("default", None)


class Panic(BaseException):
    """Like what a library in Rust raises."""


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
        if factor < 0:
            raise asyncio.CancelledError if factor == -1 else Panic
        return self.total * factor


class Use(SendableUse):
    def result(self, answer):
        return self._call.result(split_index(answer)[0])


class Member:
    """A node whose clients call in one turn.

    Attributes:
        batches: how many commands each batch has sent.
        reads: how many read indexes were asked for.
        attempts: the futures of the first attempts.
        held: the answer to an attempt with such a number waits for its event.
        lost: the numbers of the attempts that lose their answers.
    """

    def __init__(self, node, session):
        self.node = node
        self.session = session
        self.requests = node._runner.parts().requests
        self.batches = []
        self.reads = 0
        self.attempts = []
        self.held = {}
        self.lost = set()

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
    begin_proposals = member_proposer.begin_proposals
    send = WriteBatches._send
    read_index = MemberRequests.read_index

    async def pass_answer(number, proposal):
        await asyncio.wait([proposal])
        if number in member.held:
            await member.held[number].wait()
        if number in member.lost:
            proposal.exception()
            raise LeadershipLostError("the answer is lost")
        return proposal.result()

    def propose_and_hold(propose, *arguments):
        passing = pass_answer(len(member.attempts), propose(*arguments))
        member.attempts.append(asyncio.ensure_future(passing))
        return member.attempts[-1]

    def send_and_count(batches):
        count_before = len(member.attempts)
        send(batches)
        member.batches.append(len(member.attempts) - count_before)

    def count_read(requests, timeout):
        member.reads += timeout == 60
        return read_index(requests, timeout)

    async with Node(Till, timeout=59) as node:
        await node.cache.set("first", 1)
        await node.call(Till.add, 0)
        member = Member(node, await node.open_session())
        monkeypatch.setattr(
            member_proposer,
            "begin_proposals",
            lambda raft: partial(propose_and_hold, begin_proposals(raft)),
        )
        monkeypatch.setattr(WriteBatches, "_send", send_and_count)
        monkeypatch.setattr(MemberRequests, "read_index", count_read)
        yield member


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
        member.lost = {2, 5}
        tasks = [member.start(call) for call, _ in drawn]
        answers = await asyncio.gather(*tasks, return_exceptions=True)
        assert list(map(describe, answers)) == [expected for _, expected in drawn]
        assert max(member.batches) >= 8
        assert await member.node.call(Till.times, 1) == 5


async def test_a_write_whose_answer_is_lost_is_repeated_and_applied_once(monkeypatch):
    async with open_member(monkeypatch) as member:
        member.lost = {1}
        assert await asyncio.gather(*map(member.add, (1, 10, 100))) == [1, 11, 111]
        assert member.node.state.total == 111
        assert member.requests.admission.queue_for(0).under_way_bytes == 0


async def test_a_refused_repetition_is_not_called_definite_and_holds_up_nobody(monkeypatch):
    may_refuse = asyncio.Event()

    async def refuse(*_):
        await may_refuse.wait()
        raise OverloadedError("too many")

    async with open_member(monkeypatch) as member:
        member.lost = {0}
        with monkeypatch.context() as patch:
            patch.setattr(MemberRequests, "attempt", refuse)
            repeated = member.add(1)
            assert await member.add(10) == 11
            queue = member.requests.admission.queue_for(0)
            assert queue.under_way_bytes >= SIZE_BYTES_MIN  # it keeps its place meanwhile
            may_refuse.set()
            with pytest.raises(RaftError) as caught:
                await repeated
        assert caught.value.outcome is Outcome.UNKNOWN
        assert member.requests.failures == Counter([Outcome.UNKNOWN])


async def test_a_write_does_not_wait_for_an_earlier_one_of_its_batch(monkeypatch):
    async with open_member(monkeypatch) as member:
        member.held[0] = asyncio.Event()
        slow = member.add(1, 30)
        assert await member.add(10, 60) == 11
        assert (member.batches, slow.done()) == ([2], False)
        member.held[0].set()
        assert await slow == 1


async def test_a_client_that_goes_gives_up_its_attempt_and_no_other(monkeypatch):
    async with open_member(monkeypatch) as member:
        member.held = dict.fromkeys((0, 1), asyncio.Event())
        gone = member.add(1)
        staying = member.add(10)
        await until(lambda: member.node.state.total == 11)
        gone.cancel()
        await until(member.attempts[0].cancelled)
        queue = member.requests.admission.queue_for(0)
        assert queue.under_way_bytes == SIZE_BYTES_MIN
        member.held[1].set()
        assert await staying == 11
        assert queue.under_way_bytes == 0


@pytest.mark.parametrize("has_asked", [False, True])
@pytest.mark.parametrize("leaving", [0, 1])
async def test_a_read_whose_client_goes_leaves_its_neighbours_alone(
    monkeypatch, leaving, has_asked
):
    async with open_member(monkeypatch) as member:
        await member.add(2)
        is_current = asyncio.Event()
        asked = []
        monkeypatch.setattr(
            MemberRequests, "read_index", lambda *_: asked.append(1) or is_current.wait()
        )
        factors = [1, 2, 3]
        reads = [member.start(Invocation(Till.times, (factor,), {}, None)) for factor in factors]
        await (until(lambda: asked) if has_asked else asyncio.sleep(0))
        assert bool(asked) == has_asked
        del factors[leaving]
        gone = reads.pop(leaving)
        gone.cancel()
        await asyncio.wait([gone])
        assert not any(read.done() for read in reads)
        is_current.set()
        assert await asyncio.gather(*reads) == [2 * factor for factor in factors]
        assert await member.start(Invocation(Till.times, (4,), {}, None)) == 8


async def test_a_read_that_arrives_later_asks_for_its_own_read_index(monkeypatch):
    async with open_member(monkeypatch) as member:
        indexes = []

        def ask(*_):
            indexes.append(asyncio.get_running_loop().create_future())
            return indexes[-1]

        monkeypatch.setattr(MemberRequests, "read_index", ask)
        early = member.start(Invocation(Till.times, (1,), {}, None))
        await until(lambda: indexes)
        late = member.start(Invocation(Till.times, (1,), {}, None))
        await until(lambda: len(indexes) == 2)
        indexes[0].set_result(1)
        await early
        assert not late.done()
        late.cancel()
        await until(indexes[1].cancelled)


async def test_all_reads_of_a_batch_get_the_error_of_its_read_index(monkeypatch):
    async def refuse(*_):
        raise OverloadedError("busy")

    async with open_member(monkeypatch) as member:
        monkeypatch.setattr(MemberRequests, "read_index", refuse)
        reads = [member.start(Invocation(Till.times, (factor,), {}, None)) for factor in (1, 2, 3)]
        errors = await asyncio.gather(*reads, return_exceptions=True)
        assert list(map(type, errors)) == [OverloadedError] * 3


async def test_a_query_that_raises_a_base_exception_leaves_its_neighbours_alone(monkeypatch):
    async with open_member(monkeypatch) as member:
        await member.add(2)
        calls = [Invocation(Till.times, (factor,), {}, None) for factor in (1, -1, -2, 3)]
        reads = list(map(member.start, calls))
        await asyncio.wait(reads)
        assert (reads[0].result(), reads[1].cancelled(), reads[3].result()) == (2, True, 6)
        assert isinstance(reads[2].exception(), Panic)
        assert member.reads == 1


@pytest.mark.parametrize("error_type", [OverloadedError, CommandError])
async def test_a_refused_write_is_freed_without_the_collector(monkeypatch, error_type):
    batches = []

    def refuse(*_):
        raise error_type("refused")

    def begin_and_watch(requests):
        batch = begin_batch(requests)
        batches.append(weakref.ref(batch))
        return batch

    begin_batch = MemberRequests.begin_batch
    async with open_member(monkeypatch) as member:
        monkeypatch.setattr(member_proposer, "begin_proposals", lambda _: refuse)
        monkeypatch.setattr(MemberRequests, "begin_batch", begin_and_watch)
        gc.disable()
        try:
            with pytest.raises(error_type):
                await member.add(1)
            assert [batch() for batch in batches] == [None]
        finally:
            gc.enable()
        assert member.requests.admission.queue_for(0).under_way_bytes == 0


async def test_the_admission_counts_each_write_and_lets_a_consumer_pass(monkeypatch):
    async with open_member(monkeypatch) as member:
        queue = member.requests.admission.queue_for(0)
        window = int(queue._window_bytes) // SIZE_BYTES_MIN
        member.held = dict.fromkeys(range(window), asyncio.Event())
        writes = [member.add(1) for _ in range(window + 3)]
        join = operations.Join(f"{records.CLAIM_PREFIX}a", "host", 60.0)
        await member.start(Use(calls.QueueCall(join, int)))
        assert queue.waiting_bytes == 3 * SIZE_BYTES_MIN
        assert queue.under_way_bytes == window * SIZE_BYTES_MIN
        assert member.batches == [window + 1]
        member.held[0].set()
        assert sorted(await asyncio.gather(*writes)) == list(range(1, window + 4))


async def test_calls_are_answered_although_the_rules_change_meanwhile(monkeypatch):
    async with open_member(monkeypatch) as member:
        member.held[0] = asyncio.Event()
        write = member.add(3)
        await until(lambda: member.node.state.total == 3)
        fsm = member.node._typed.fsm
        fsm.rules = copy.copy(fsm.rules)
        member.held[0].set()
        assert await write == 3
        assert member.node.state.total == 3


async def test_a_write_from_another_event_loop_is_refused_and_not_applied(monkeypatch):
    async def write():
        return await member.add(1)

    async with open_member(monkeypatch) as member:
        with pytest.raises(RuntimeError, match="runs on another event loop"):
            await asyncio.to_thread(asyncio.run, write())
        assert await member.add(10) == 10


async def test_a_leader_that_may_hold_commands_back_makes_no_batch(monkeypatch):
    async with open_member(monkeypatch) as member:
        monkeypatch.setattr(member.node._typed.fsm, "refused_commands", {"gone"})
        assert await asyncio.gather(member.add(1), member.add(10)) == [1, 11]
        assert member.batches == [0]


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
            return answers, sum(member.batches)

    batched, count = await run_all()
    monkeypatch.undo()
    monkeypatch.setattr(ClientEndpoint, "_is_ordinary", lambda *_: False)
    assert count == 7
    assert await run_all() == (batched, 0)
