"""`cancel_task` removes a waiting task by its key, from a node, a client or a command."""

import asyncio
import random
from uuid import UUID

import pytest

from harness.queues.queue_copy import QueueCopy
from harness.servers.typed_nodes import TypedNodes
from harness.waiting import until
from rafthttp import (
    AsyncClient,
    Client,
    CommandError,
    Node,
    StateMachine,
    cancel_task,
    command,
    query,
)
from rafthttp.features.queues.arguments import build_cancel_call
from rafthttp.features.queues.records import BUSY_QUEUES_SINCE
from rafthttp.features.queues.store import HEAP_SLACK
from rafthttp.testing import enqueued

QUEUE = "task/remind"
KEYS = ["tea", "", "größe", "a\nb", "x" * 5000, 7, UUID(int=7)]


class Diary(StateMachine):
    @command
    def book(self, key: str, delay: float) -> bool:
        is_moved = cancel_task(self, "remind", key=key)
        self.enqueue("remind", key, delay=delay, key=key)
        return is_moved

    @command
    def drop(self, key: str) -> bool:
        return cancel_task(self, "remind", key=key)

    @query
    def peek(self) -> bool:
        return cancel_task(self, "remind", key="tea")


def cancel(copy, key):
    return copy.ask(build_cancel_call("remind", key))


@pytest.mark.parametrize("delay", [0, 60])
@pytest.mark.parametrize("key", KEYS, ids=range(len(KEYS)))
def test_a_cancelled_task_leaves_nothing_and_frees_its_key(key, delay):
    copy = QueueCopy()
    copy.put(b"old", QUEUE, key=key, delay=delay, expires=600)
    assert [cancel(copy, key), cancel(copy, key)] == [True, False]
    state = copy.state
    assert (state.message_queues, state.queued_bytes, state.delayed_bytes) == ({}, 0, 0)

    copy.put(b"new", QUEUE, key=key, delay=120)
    copy.start("a", 5, [QUEUE])
    copy.wait(119)
    assert copy.held("a") == []
    copy.wait(1)
    assert copy.held("a") == [b"new"]


def test_a_task_that_a_process_has_taken_is_too_late_also_while_it_waits_for_a_retry():
    copy = QueueCopy()
    copy.start("a", 1, [QUEUE])
    copy.put(b"first", QUEUE, key="tea")
    assert not cancel(copy, "tea")
    copy.end("a", "retry", pause_ns=10**9)
    assert not cancel(copy, "tea")
    copy.wait(1)
    assert copy.held("a") == [b"first"]


def test_a_key_of_another_task_is_left_alone():
    copy = QueueCopy()
    copy.put(b"", "task/other", key="tea")
    assert not cancel(copy, "tea")
    assert copy.figures("task/other").waiting == 1


@pytest.mark.parametrize("seed", range(3))
def test_each_task_runs_once_unless_it_was_cancelled_in_time(seed):
    rng = random.Random(seed)
    copy = QueueCopy()
    copy.start("a", 1, [QUEUE])
    latest = {}
    sent = set()
    ended = []

    def work():
        ended.extend(copy.held("a"))
        copy.settle("a")

    for step in range(120):
        key = rng.randrange(4)
        match rng.choice(["put", "put", "cancel", "work", "wait"]):
            case "put":
                body = b"%d" % step
                last_number = copy.state.last_message
                if copy.put(body, QUEUE, key=key, delay=rng.choice([0, 2])) > last_number:
                    latest[key] = body
                    sent.add(body)
            case "cancel":
                is_waiting = key in latest and latest[key] not in [*ended, *copy.held("a")]
                assert cancel(copy, key) == is_waiting
                if is_waiting:
                    ended.append(latest[key])
            case "work":
                work()
            case "wait":
                copy.wait(1)
        if step == 60:
            copy.restart()
    copy.wait(2)
    while copy.held("a"):
        work()
    assert sorted(ended) == sorted(sent)
    assert copy.state.queued_bytes == 0


def test_moving_a_task_again_and_again_takes_no_room():
    copy = QueueCopy(Diary)
    copy.put(b"stays", QUEUE)
    for step in range(4 * HEAP_SLACK):
        assert copy.run(Diary.book, "tea", step % 2 * 3600) == (step > 0)
    queue = copy.state.message_queues[QUEUE]
    assert len(queue.waiting) + len(queue.delayed) == 2
    assert len(queue.lanes[0]) + len(copy.state.timers) < 3 * HEAP_SLACK
    assert len(copy.state.undated) <= 1


def test_a_task_that_a_command_has_delayed_becomes_due_without_a_further_write():
    copy = QueueCopy(Diary)
    copy.run(Diary.book, "tea", 60)
    assert copy.state.undated  # a command knows no time, so the message has no timer yet
    copy.wait(0)
    copy.wait(61)
    assert len(copy.state.message_queues[QUEUE].waiting) == 1


def test_a_command_and_a_caller_cancel_each_others_tasks():
    copy = QueueCopy(Diary)
    copy.run(Diary.book, "größe", 60)
    assert cancel(copy, "größe")
    copy.put(b"", QUEUE, key="größe", delay=60)
    assert [copy.run(Diary.drop, "größe") for _ in range(2)] == [True, False]


def test_the_checksum_covers_what_a_command_cancels():
    checksums = set()
    for key in ("a", "b"):
        copy = QueueCopy(Diary)
        copy.run(Diary.drop, key)
        checksums.add(copy.fsm.history.checksum)
    assert len(checksums) == 2


def test_a_command_cannot_cancel_until_every_member_can():
    copy = QueueCopy(Diary, BUSY_QUEUES_SINCE - 1)
    copy.put(b"", QUEUE, key="tea")
    with pytest.raises(CommandError, match="VersionError: cancel_task is new"):
        copy.run(Diary.drop, "tea")
    copy.upgrade()
    assert copy.run(Diary.drop, "tea")


def test_a_unit_test_sees_the_tasks_that_are_left():
    diary = Diary()
    assert [diary.book("tea", 60), diary.book("cake", 60), diary.book("tea", 90)] == [0, 0, 1]
    assert [diary.drop("cake"), diary.drop("cake")] == [True, False]
    assert enqueued(diary) == [("remind", ("tea",), {})]


def test_slips_say_what_to_write():
    class Careless(StateMachine):
        @command
        def drop(self, has_key: bool) -> None:
            cancel_task(self, print if has_key else "remind", key="tea" if has_key else None)

    for call, error, text in [
        (Diary().peek, RuntimeError, "is for commands"),
        (lambda: cancel_task(Diary(), "remind", key="tea"), RuntimeError, "node.cancel_task"),
        (lambda: cancel_task(Node(), "remind", key="tea"), TypeError, "node.cancel_task"),
        (lambda: Careless().drop(True), TypeError, "takes the name of a task"),
        (lambda: Careless().drop(False), TypeError, "key must be a str"),
    ]:
        with pytest.raises(error, match=text):
            call()


@pytest.mark.slow
async def test_a_node_and_both_clients_cancel_and_the_key_gets_a_new_time(tmp_path):
    async with TypedNodes(tmp_path, Diary, 1) as nodes:
        node = nodes.running[0]
        options = {"members": [node.address], "key_file": tmp_path / "secret"}
        for key in range(3):
            await node.enqueue("remind", delay=3600, key=key)
        async with AsyncClient(**options) as async_client:
            assert await async_client.cancel_task("remind", key=0)
            assert not await async_client.cancel_task("remind", key="0")
        with Client(**options) as client:
            assert await asyncio.to_thread(client.cancel_task, "remind", key=1)
        assert [await node.cancel_task("remind", key=key) for key in range(3)] == [0, 0, 1]

    node = Node(Diary)
    reminded = []

    @node.task
    async def remind(text: str) -> None:
        reminded.append(text)

    async with node:
        await node.enqueue(remind, "late", delay=3600, key="tea")
        assert await node.cancel_task(remind, key="tea")
        await node.enqueue(remind, "now", key="tea")
        await until(lambda: reminded)
        assert not await node.cancel_task(remind, key="tea")
    assert reminded == ["now"]
