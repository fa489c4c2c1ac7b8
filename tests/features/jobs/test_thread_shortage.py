"""A job or a task that gets no thread waits, and loses no attempt."""

import threading

import pytest

from harness.faults.thread_limit import refuse_threads
from harness.waiting import until
from rafthttp import Node
from rafthttp.features.jobs import call


@pytest.fixture(autouse=True)
def _short_pause(monkeypatch):
    monkeypatch.setattr(call, "THREAD_PAUSE_SECONDS", 0)


def queue_of(node):
    return node._typed.cluster.state.message_queues.get("task/work")


async def test_a_task_keeps_its_only_attempt(monkeypatch):
    refused = refuse_threads(monkeypatch, "rafthttp task", 12)
    node = Node()
    runs = []

    @node.task(attempts=1)
    def work() -> None:
        runs.append(len(refused))

    async with node:
        await node.enqueue(work)
        await until(lambda: runs or queue_of(node).dead)
    assert runs == [12]


async def test_a_waiting_task_keeps_its_slot_from_further_messages(monkeypatch):
    monkeypatch.setattr(call, "THREAD_PAUSE_SECONDS", 3600)
    monkeypatch.setenv("RAFTHTTP_TASK_STOP_TIMEOUT", "1ms")
    refused = refuse_threads(monkeypatch, "rafthttp task", 100)
    node = Node()

    @node.task(concurrency=1)
    def work() -> None: ...

    async with node:
        for _ in range(20):
            await node.enqueue(work)
            await until(lambda: refused)
    assert len(refused) == 1


async def test_a_task_that_has_begun_fails_if_it_gets_no_thread_of_its_own(monkeypatch):
    refuse_threads(monkeypatch, "its own", 1)
    node = Node()

    @node.task(attempts=1)
    def work() -> None:
        threading.Thread(name="its own").start()

    async with node:
        await node.enqueue(work)
        await until(lambda: queue_of(node).dead, "a dead letter")


@pytest.mark.parametrize("retry", [False, True])
async def test_a_job_runs_once_it_gets_a_thread(retry, monkeypatch, caplog):
    refused = refuse_threads(monkeypatch, "rafthttp lock", 12)
    node = Node()
    runs = []

    @node.job(once=True, retry=retry)
    def work(lock):
        runs.append(len(refused))

    async with node:
        await until(lambda: runs or "failed" in caplog.text)
    assert runs == [12]
