"""A leader writes a large command once, however often it is repeated."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from rafthttp import (
    FSM,
    BytesSnapshot,
    CommandError,
    Node,
    Outcome,
    RequestReusedError,
    SessionFSM,
    StateMachine,
    TimedOutError,
    command,
)
from rafthttp.member.forwarding import proposer
from rafthttp.member.forwarding.proposer import Proposer
from rafthttp.raft.types import State
from rafthttp.state.sessions import answers, envelope

LARGE = bytes(100_000)


class Sizes(FSM):
    def __init__(self):
        self.sizes = []

    def apply(self, log):
        self.sizes.append(len(log.data))
        if log.data.endswith(b"!"):
            raise KeyError("asked to")
        return (len(self.sizes),)

    def snapshot(self):
        return BytesSnapshot(b"")

    def restore(self, source):
        pass


class Watched(SessionFSM):
    """Counts the large entries, also those that it takes for repetitions."""

    copies = 0

    def apply(self, log):
        self.copies += len(log.data) >= len(LARGE)
        return super().apply(log)


@asynccontextmanager
async def leader():
    fsm = Watched(Sizes())
    async with Node(fsm) as node:
        await node.apply(b"")
        yield node, fsm


@pytest.fixture(params=["key", "number"])
def make_id(request):
    async def make(node):
        return "key" if request.param == "key" else (await node.open_session()).begin()

    return make


async def test_repetitions_get_their_own_copy_of_the_first_answer(make_id):
    async with leader() as (node, fsm):
        request_id = await make_id(node)
        results = await asyncio.gather(*(node.apply(LARGE, request_id=request_id) for _ in "123"))
        results.append(await node.apply(LARGE, request_id=request_id))
        assert results == [(2,), [2], [2], [2]]
        assert results[1] is not results[2]
        assert fsm.copies == 1


async def test_the_repetition_of_a_command_that_raised_gets_a_command_error(make_id):
    async with leader() as (node, fsm):
        request_id = await make_id(node)
        calls = [node.apply(LARGE + b"!", request_id=request_id) for _ in "12"]
        errors = await asyncio.gather(*calls, return_exceptions=True)
        assert list(map(type, errors)) == [KeyError, CommandError]
        assert fsm.copies == 1


async def test_a_repetition_that_times_out_has_an_unknown_outcome_and_adds_no_copy(make_id):
    async with leader() as (node, fsm):
        request_id, applier = await make_id(node), node.raft._driver.applier
        await applier.hold()
        for _ in range(2):
            with pytest.raises(TimedOutError) as caught:
                await node.apply(LARGE, request_id=request_id, timeout=0.1)
            assert caught.value.outcome is Outcome.UNKNOWN
        applier.release()
        assert await node.apply(LARGE, request_id=request_id) == [2]
        assert fsm.copies == 1


async def test_a_cancelled_command_is_withdrawn_and_its_repetition_applied(make_id):
    async with leader() as (node, fsm):
        request_id = await make_id(node)
        call = asyncio.create_task(node.apply(LARGE, request_id=request_id))
        await asyncio.sleep(0)
        call.cancel()
        assert await node.apply(b"small") == (2,)
        assert await node.apply(LARGE, request_id=request_id) == (3,)
        assert fsm.inner.sizes == [0, 5, len(LARGE)]


async def test_a_small_command_does_not_overtake_a_large_one():
    async with leader() as (node, fsm):
        await asyncio.gather(node.apply(LARGE), node.apply(b"small"), node.apply(LARGE))
        assert fsm.inner.sizes == [0, len(LARGE), 5, len(LARGE)]


@pytest.mark.parametrize("data", [LARGE, envelope.plain(envelope.MAGIC + LARGE)], ids=range(2))
async def test_a_command_without_a_number_or_key_is_applied_each_time(data):
    async with leader() as (node, fsm):
        own = Proposer(fsm.remembered)
        assert [await own.apply(node.raft, data, 60) for _ in "12"] == [(2,), (3,)]


async def test_a_key_that_a_current_copy_has_forgotten_is_new():
    async with leader() as (node, _):
        copies = iter([answers.Encoder().encode("of last week"), None])
        own = Proposer(lambda _: next(copies))
        assert await own.apply(node.raft, envelope.once("key", None, LARGE), 60) == (2,)


async def test_only_the_latest_envelopes_are_kept(monkeypatch):
    monkeypatch.setattr(proposer, "_PROPOSED_MAX", 2)
    async with leader() as (node, fsm):
        own, commands = Proposer(fsm.remembered), [envelope.once(key, None, LARGE) for key in "abc"]
        for data in commands:
            await own.apply(node.raft, data, 60)
        assert list(own._proposed) == list(map(envelope.request_head, commands[1:]))


class Files(StateMachine):
    count: int = 0

    @command(trusted=True)
    def add(self, content: bytes) -> int:
        self.count += 1
        if content.endswith(b"!"):
            raise KeyError(self.count)
        return self.count


async def test_call_once_repeats_results_and_exceptions_and_refuses_other_arguments():
    async with Node(Files) as node:
        for _ in range(2):
            calls = [node.call_once("good", Files.add, LARGE) for _ in range(3)]
            assert await asyncio.gather(*calls) == [1, 1, 1]
            with pytest.raises(KeyError, match="2"):
                await node.call_once("bad", Files.add, LARGE + b"!")
        with pytest.raises(RequestReusedError):
            await node.call_once("good", Files.add, LARGE + b"other")
        assert node.state.count == 2


async def test_no_large_command_follows_one_that_was_given_up_until_that_is_applied():
    class SlowLog:
        state, applied_index, last_index = State.LEADER, 0, 0

        async def apply(self, data, timeout):
            self.last_index += 1
            raise TimedOutError("not committed")

        async def barrier(self, timeout):
            raise TimedOutError("not committed")

    raft, leading = SlowLog(), Proposer(lambda _: None)

    async def outcome(key):
        with pytest.raises(TimedOutError) as caught:
            await leading.apply(raft, envelope.once(key, None, LARGE), 1)
        return caught.value.outcome, raft.last_index

    assert await outcome("a") == (Outcome.UNKNOWN, 1)
    assert await outcome("b") == (Outcome.DEFINITE, 1)
    raft.applied_index = 1
    assert await outcome("b") == (Outcome.UNKNOWN, 2)
