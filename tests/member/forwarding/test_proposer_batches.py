"""A leader takes the commands of a forwarded request together, and answers each in its place."""

import asyncio
import random

import pytest

from harness.waiting import until
from rafthttp import FSM, BytesSnapshot, EntryTooLargeError, Node, Outcome, TimedOutError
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
    return sum(queue.under_way_bytes + queue.waiting_bytes for queue in proposer._admission._queues)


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
