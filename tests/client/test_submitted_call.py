"""A signal's exception may end a caller at any step, and the client's thread goes on."""

import asyncio
import threading
from contextlib import asynccontextmanager

import pytest

from harness.faults.interruptions import SoftLimitError, is_interrupted
from harness.servers.streaming_clients import Tally
from harness.waiting import TIMEOUT_SECONDS, until
from rafthttp import Client, Node
from rafthttp.client import background, streams
from rafthttp.client.submitted_call import SubmittedCall
from rafthttp.http import Listener


@asynccontextmanager
async def connected():
    async with (
        Node(Tally, address="127.0.0.1:1") as node,
        Listener(node.handler, "127.0.0.1", 0) as listener,
    ):
        client = Client([f"127.0.0.1:{listener.port}"], timeout=TIMEOUT_SECONDS)
        yield client
        await asyncio.to_thread(client.close)


def call(client):
    client.call(Tally.add)


def lock(client):
    with client.lock("a", ttl=600, timeout=TIMEOUT_SECONDS):
        pass


def nested_locks(client):
    with client.lock("b", ttl=600, timeout=TIMEOUT_SECONDS):
        lock(client)


@pytest.mark.wide
@pytest.mark.parametrize("use", [call, lock, nested_locks])
async def test_a_client_works_after_an_exception_at_any_step(use, monkeypatch):
    monkeypatch.setattr(streams, "CONNECTIONS_MAX", 0)  # so the thread gets every call
    interrupted = []

    def interrupt_everywhere():
        use(client)
        while is_interrupted(lambda: use(client), len(interrupted)):
            use(client)
            interrupted.append(True)
        has_ended.set()

    async with connected() as client:
        has_ended = threading.Event()
        threading.Thread(target=interrupt_everywhere, daemon=True).start()  # it may hang
        await until(has_ended.is_set)
    assert len(interrupted) > 20


@pytest.mark.parametrize("has_begun", [False, True])
async def test_a_client_works_after_an_exception_at_the_start_of_its_thread(has_begun, monkeypatch):
    run_on_thread, joins = background.run_on_thread, []

    def start(*args):
        monkeypatch.setattr(background, "run_on_thread", run_on_thread)
        if has_begun:
            joins.append(run_on_thread(*args))
        raise SoftLimitError

    monkeypatch.setattr(background, "run_on_thread", start)
    async with connected() as client:
        with pytest.raises(SoftLimitError):
            client.call(Tally.add)
        assert await asyncio.to_thread(client.call, Tally.add) == 1
        tasks = [task.get_name() for task in client.internals.get_background().sender.tasks.tasks]
        assert tasks.count("renews locks") == 1
    for join in joins:
        await asyncio.to_thread(join)


async def test_an_error_in_making_the_coroutine_reaches_the_caller():
    def fail():
        raise TypeError("a wrong argument")

    submitted = SubmittedCall(fail)
    submitted.start(asyncio.get_running_loop())
    with pytest.raises(TypeError, match="a wrong argument"):
        await asyncio.wait_for(submitted.wait_on_loop(), TIMEOUT_SECONDS)
