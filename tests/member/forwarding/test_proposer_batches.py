"""A leader takes the commands of a forwarded request together, and answers each in its place."""

import asyncio
import random

import pytest

from harness.waiting import until
from rafthttp import (
    FSM,
    BytesSnapshot,
    EntryTooLargeError,
    Node,
    Outcome,
    SessionFSM,
    TimedOutError,
)
from rafthttp.member.forwarding.command_batch import Command
from rafthttp.member.forwarding.proposer import Proposer
from rafthttp.raft.runtime.commands.proposals import Pending


class Echo(FSM):
    def apply(self, log):
        if log.data.startswith(b"!"):
            raise ValueError(log.data[:4].decode())
        return log.data[:4]

    def snapshot(self):
        return BytesSnapshot(b"")

    def restore(self, source):
        pass


def count_under_way(proposer):
    return sum(queue.under_way_bytes + queue.waiting_bytes for queue in proposer.admission._queues)


@pytest.mark.parametrize("sizes", [(10,), (4000,), (9000,), (10, 600, 4000, 9000)], ids=str)
async def test_each_command_gets_its_own_answer_in_a_batch_or_alone(sizes):
    rng = random.Random(1)
    names = [f"{rng.choice('!abc')}{number:03}" for number in range(40)]
    commands = [(name.encode().ljust(rng.choice(sizes)), 60.0) for name in names]
    proposer = Proposer(lambda _: None)
    async with Node(Echo()) as node:
        await node.apply(b"first")
        answers = await proposer.apply_forwarded(node.raft, commands)
    assert [repr(answer) for answer in answers] == [
        repr(ValueError(name) if name.startswith("!") else name.encode()) for name in names
    ]
    assert count_under_way(proposer) == 0


async def test_a_refused_command_leaves_the_others_alone(monkeypatch):
    async with Node(Echo()) as node:
        await node.apply(b"first")
        monkeypatch.setattr(node.raft._driver.pending, "_entry_size_bytes_max", 100)
        commands = [(b"a", 60.0), (bytes(200), 60.0), (b"c", 60.0)]
        first, second, third = await Proposer(lambda _: None).apply_forwarded(node.raft, commands)
    assert (first, third) == (b"a", b"c")
    assert isinstance(second, EntryTooLargeError)


async def test_a_command_in_the_log_times_out_by_itself_and_is_not_called_definite(monkeypatch):
    answer = Pending.answer
    held = []

    def hold(pending, logs, results):
        held.append((pending, list(logs), list(results)))

    proposer = Proposer(lambda _: None)
    async with Node(Echo()) as node:
        await node.apply(b"first")
        monkeypatch.setattr(Pending, "answer", hold)
        commands = [(b"a".ljust(600), 60.0), (b"b".ljust(600), 60.0), (b"c".ljust(600), 60.0)]
        request = asyncio.ensure_future(proposer.apply_forwarded(node.raft, commands))
        await until(lambda: held)
        assert count_under_way(proposer) == 3 * 1024
        pending, logs, _ = held[0]
        node.raft._calls.not_applied(pending._waiting[logs[1].index].future)
        monkeypatch.undo()
        answer(*held[0])
        first, second, third = await request
    assert (first, third) == (b"a   ", b"c   ")
    assert isinstance(second, TimedOutError)
    assert second.outcome is Outcome.UNKNOWN
    assert count_under_way(proposer) == 0


async def test_a_request_that_is_given_up_frees_its_place():
    proposer = Proposer(lambda _: None)
    async with Node(Echo()) as node:
        await node.apply(b"first")
        commands = [(bytes(size), 60.0) for size in (600, 4000, 600)]
        request = asyncio.ensure_future(proposer.apply_forwarded(node.raft, commands))
        await asyncio.sleep(0)
        assert count_under_way(proposer) > 0
        request.cancel()
        await asyncio.wait([request])
        await node.apply(b"last")
    assert count_under_way(proposer) == 0


@pytest.mark.parametrize("size", [4000, 40_000], ids=["batched", "large"])
async def test_the_leaders_own_commands_wait_in_one_order_with_forwarded_ones(size):
    fsm = Echo()
    applied = []
    fsm.apply = lambda log: applied.append(log.data[:1])
    async with Node(fsm) as node:
        await node.apply(b"0")
        parts = node._runner.parts()
        proposer = parts.leader_client.proposer
        queue = proposer.admission.queue_for(size)
        assert queue.enter(1 << 20, parts.requests.clock())
        calls = []
        for call in [
            node.apply(b"a".ljust(size)),
            proposer.apply_forwarded(node.raft, [(b"b".ljust(size), 60.0)]),
            node.apply(b"c".ljust(size)),
        ]:
            calls.append(asyncio.ensure_future(call))
            await until(lambda: queue.waiting_bytes == len(calls) * size, "it waits")
        queue.fail(1 << 20, parts.requests.clock(), None)
        await asyncio.gather(*calls)
    assert applied == [b"0", b"a", b"b", b"c"]


@pytest.mark.parametrize("is_full", [False, True], ids=["room", "full"])
@pytest.mark.parametrize("gives_up", [False, True], ids=["answered", "given up"])
async def test_a_batch_of_the_leaders_clients_counts_in_that_queue(is_full, gives_up):
    async with Node(SessionFSM(Echo())) as node:
        await node.apply(b"first")
        parts = node._runner.parts()
        proposer = parts.leader_client.proposer
        queue = proposer.admission.queue_for(4000)
        others_bytes = 1 << 20 if is_full else 1024
        assert queue.enter(others_bytes, parts.requests.clock())
        command = Command(b"a".ljust(4000), "one", None, is_urgent=False)
        sent = parts.requests.begin_batch().send(command, 60.0)
        if is_full:
            await until(lambda: queue.waiting_bytes > 4000, "it waits")
        else:
            assert queue.under_way_bytes > others_bytes + 4000
        queue.fail(others_bytes, parts.requests.clock(), None)
        if gives_up:
            sent.give_up()
        else:
            await sent.attempt
            assert b"a   " in sent.take_answer()
        await until(lambda: count_under_way(proposer) == 0, "its place is free")
