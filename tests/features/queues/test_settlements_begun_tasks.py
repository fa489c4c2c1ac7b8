"""A begun task never waits again by itself: it is acknowledged, or it is a dead letter."""

import random
from zlib import crc32

import pytest

from harness.queues.queue_copy import QueueCopy
from harness.waiting import until
from rafthttp import AsyncClient, Node
from rafthttp.client.features.queues import ClientConsumer
from rafthttp.features.cluster_state import ClusterState
from rafthttp.features.queues import calls, consumer
from rafthttp.features.queues.operations import Finish
from rafthttp.state.builtin_client import ClusterClient

ENDS = {
    "lease": lambda copy: copy.lose("x"),
    "stop and lease": lambda copy: (copy.update("x", is_stopping=True), copy.lose("x")),
    "leave": lambda copy: copy.update("x", leaves=True),
    "lost": lambda copy: copy.end("x", "lost"),
    "return": lambda copy: copy.end("x", "return"),
    "retry": lambda copy: copy.end("x", "retry"),
}


def begin(copy, name="x", position=0):
    """Begin a held task, and return the call that finishes it without its consumer."""
    delivery, message = list(copy.consumer(name).held.items())[position]
    copy.update(name, begun=[delivery])
    finish = Finish(f"consumer/{name}", delivery, message.number, crc32(message.body))
    return calls.QueueCall(finish, type(None))


@pytest.fixture
def copy():
    copy = QueueCopy()
    copy.start("x", 1, takes_reports=True)
    for body in (b"begun", b"prefetched", b"waiting"):
        copy.put(body)
    return copy


def test_a_begun_task_leaves_its_place_in_the_prefetch(copy):
    begin(copy)
    assert copy.held("x") == [b"begun", b"prefetched"]
    copy.end("x")
    assert copy.held("x") == [b"prefetched"]


@pytest.mark.parametrize("end", ENDS)
def test_an_interrupted_task_is_a_dead_letter_with_a_report_until_it_finishes(copy, end):
    finish = begin(copy)
    copy.restart()
    ENDS[end](copy)
    queue = copy.state.message_queues["q"]
    assert (copy.dead(), queue.live_count) == ([b"begun"], 2 + 1)
    copy.ask(finish)
    assert (copy.dead(), queue.live_count, queue.done) == ([], 2, 1)


def test_the_reports_of_a_killed_worker_do_not_count_as_waiting_tasks():
    copy = QueueCopy()
    copy.start("x", 2, takes_reports=True)
    numbers = [copy.put(b"task") for _ in range(5)]
    for position in (0, 1):
        begin(copy, position=position)
    copy.lose("x")
    assert (copy.figures().waiting, copy.figures().dead) == (3, 2)

    assert copy.ask(calls.purge("q")) == 3
    figures = copy.figures()
    assert (figures.waiting, figures.oldest_age, figures.dead) == (0, None, 2)

    copy.ask(calls.revive("q", numbers[:1]))  # this withdraws one of the two reports
    assert (copy.figures().waiting, copy.figures().dead) == (1, 1)
    copy.start("y", 9, takes_reports=True)
    assert [message.is_report for message in copy.consumer("y").held.values()] == [True, False]


@pytest.mark.parametrize("end", ENDS)
def test_a_finish_may_come_before_the_end_of_the_consumer(copy, end):
    copy.ask(begin(copy))
    ENDS[end](copy)
    queue = copy.state.message_queues["q"]
    assert (copy.dead(), queue.live_count, queue.done) == ([], 2, 1)


def test_a_finish_spares_another_message_with_its_number(copy):
    finish = begin(copy).operation
    copy.lose("x")
    finish.checksum = crc32(b"of the cluster before a restore")
    copy.ask(calls.QueueCall(finish, type(None)))
    assert copy.dead() == [b"begun"]


@pytest.mark.parametrize("seed", range(3))
def test_each_task_begins_once_and_is_done_or_dead_in_the_end(seed):
    rng = random.Random(seed)
    copy = QueueCopy()
    bodies = {str(number).encode() for number in range(25)}
    for body in sorted(bodies):
        copy.put(body)
    finishes = {}
    finished = set()
    while copy.state.queued_bytes:
        name = rng.choice("xy")
        if f"consumer/{name}" not in copy.state.consumers:
            copy.start(name, rng.randrange(1, 4))
        elif rng.random() < 0.05:
            copy.lose(name)
        elif rng.random() < 0.1 and finishes:
            body = rng.choice(sorted(finishes))
            copy.ask(finishes[body])
            finished.add(body)
        elif held := copy.held(name):
            position = rng.randrange(len(held))
            body = held[position]
            if list(copy.consumer(name).held)[position] not in copy.consumer(name).begun:
                assert body not in finishes
                finishes[body] = begin(copy, name, position)
            else:
                event = rng.choice(["done", "done", "return", "lost", "retry"])
                copy.end(name, event, position)
                finished |= {body} if event == "done" else set()
        else:
            copy.update(name)
    assert set(copy.dead()) == bodies - finished


async def test_an_ack_that_meets_a_lost_lease_removes_the_dead_letter():
    async with Node() as node, AsyncClient(node) as client:
        cluster = node._typed.cluster
        got = []
        worker = ClientConsumer(client, got.append, notes_begins=True)
        worker.set_prefetch(["q"], 1)
        await node._ask(calls.put("q", b"task"))
        await until(lambda: got, "the delivery")
        assert worker.begin(got[0])
        await worker.aflush()
        got[0].lease.finished[got[0].number] = got[0]  # as `finish` does, but no ack arrives
        ((fence, claim),) = cluster.state.claims.items()
        assert await cluster.call_within(5, ClusterState.expire, fence, claim.renewed)
        await until(lambda: got[0].is_lost and not cluster.state.dead_letters, "the finish")
        await worker.aclose()
        assert (len(got), cluster.state.queued_bytes) == (1, 0)


async def test_no_task_is_begun_until_all_members_know_that(monkeypatch):
    monkeypatch.setattr(consumer, "_UPGRADE_CHECK_SECONDS", 0.01)
    async with Node() as node, AsyncClient(node) as client:
        await node._ask(calls.put("q", b"task"))
        got = []
        with monkeypatch.context() as patch:
            patch.setattr(ClusterClient, "has_version", lambda _, version: version <= 18)
            worker = ClientConsumer(client, got.append, notes_begins=True)
            worker.set_prefetch(["q"], 1)
            await until(lambda: got, "the delivery")
            assert not worker.begin(got[0])
        await until(lambda: worker.begin(got[0]), "the consumer has seen the upgrade")
        await worker.aclose()
        assert len(node._typed.cluster.state.dead_letters) == 1
