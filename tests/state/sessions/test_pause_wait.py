"""During a pause, an ordinary call fails at once, and the call of a task or job waits."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from harness.queues.paused_cluster import begin_pause, end_pause
from harness.servers.typed_nodes import TypedNodes
from harness.servers.worker_nodes import WorkerNode
from harness.state.paused_shops import CentShop
from harness.waiting import TIMEOUT_SECONDS, until
from rafthttp import AsyncClient, Client, Node, Outcome, PausedError, TimedOutError
from rafthttp.state.replica.active_rules import is_of_application
from rafthttp.state.replica.fsm import TypedFSM
from rafthttp.state.sessions import patience
from rafthttp.state.sessions.attempts import Effect, Pace
from rafthttp.state.sessions.patience import find_patience, patiently, through_pause
from rafthttp.state.sessions.pause_wait import PauseWait, RunPutBack


class CountingWait(PauseWait):
    sleeps = 0

    async def sleep(self, seconds):
        self.sleeps += 1
        await super().sleep(seconds)


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch):
    monkeypatch.setattr(patience, "_PACE", Pace(1e-4, 1e-4, 0))


@pytest.fixture
def refused_entries(monkeypatch):
    """The log indexes of the application's commands behind a pause."""
    indexes = set()
    apply = TypedFSM.apply

    def note_and_apply(fsm, log):
        if fsm.is_paused and is_of_application(log.data):
            indexes.add(log.index)
        return apply(fsm, log)

    monkeypatch.setattr(TypedFSM, "apply", note_and_apply)
    return indexes


@pytest.fixture(
    params=[
        "node",
        "async client",
        "client",
        "client with a timeout",
        pytest.param("web worker", marks=pytest.mark.slow),
    ]
)
def caller(request):
    return request.param


@asynccontextmanager
async def open_shop(caller):
    """Yield a node, and a function that pays with or without a key in the caller's way."""
    node = WorkerNode(CentShop) if caller == "web worker" else Node(CentShop)
    timeout = TIMEOUT_SECONDS if caller == "client with a timeout" else None
    async with node, AsyncClient(node, timeout=timeout) as client:
        with Client(node) as blocking:

            def pay(amount, key=None):
                name, keys = ("call", ()) if key is None else ("call_once", (key,))
                arguments = (*keys, CentShop.add, amount)
                if caller == "client":
                    return asyncio.to_thread(getattr(blocking, name), *arguments)
                return getattr(client if "client" in caller else node, name)(*arguments)

            await pay(0)
            yield node, pay


async def test_an_ordinary_call_fails_after_one_attempt_and_keeps_its_key_free(
    caller, refused_entries
):
    async with open_shop(caller) as (node, pay):
        await pay(1, "applied")
        await begin_pause(node)
        for key in (None, "refused"):
            with pytest.raises(PausedError) as caught:
                await pay(10, key)
            assert caught.value.outcome is Outcome.DEFINITE
        assert len(refused_entries) == 2
        await pay(1, "applied")
        await end_pause(node)
        await pay(100, "refused")
        assert await node.call(CentShop.total) == 101


@pytest.mark.parametrize("key", [None, "key"])
@pytest.mark.parametrize("block", [lambda wait: patiently(pause_wait=wait), through_pause])
async def test_a_waiting_call_writes_no_entries_and_is_applied_once_after_the_pause(
    caller, block, key, refused_entries
):
    wait = CountingWait()
    async with open_shop(caller) as (node, pay):
        await begin_pause(node)
        with block(wait):
            paying = asyncio.ensure_future(pay(1, key))
            await until(lambda: wait.sleeps > 3, "the call has asked again")
            assert (len(refused_entries), wait.holds_run) == (1, True)
            await end_pause(node)
            await paying
        assert (await node.call(CentShop.total), wait.holds_run) == (1, False)


async def test_a_stop_ends_a_waiting_call_without_waiting_for_its_next_attempt(caller, monkeypatch):
    monkeypatch.setattr(patience, "_PACE", Pace(3600, 3600, 0))
    wait = PauseWait()
    async with open_shop(caller) as (node, pay):
        await begin_pause(node)
        with patiently(pause_wait=wait):
            paying = asyncio.ensure_future(pay(1))
            await until(lambda: wait.calls, "the call waits")
            wait.stop()
            with pytest.raises(RunPutBack):
                await paying
        await end_pause(node)
        assert (await node.call(CentShop.total), wait.has_put_back) == (0, True)


async def repeat_after(*errors):
    left = list(errors)

    async def send():
        if left:
            raise left.pop(0)
        return "applied"

    return await find_patience().repeat(send, Effect.ONCE)


async def test_a_job_waits_out_only_an_outage_that_belongs_to_a_pause():
    with through_pause(PauseWait()):
        assert await repeat_after(PausedError("paused"), TimedOutError("restart")) == "applied"
        with pytest.raises(TimedOutError):
            await repeat_after(TimedOutError("outage"))
    with through_pause(PauseWait(is_paused=lambda: True)):
        assert await repeat_after(TimedOutError("restart")) == "applied"


async def test_a_refusal_after_an_unanswered_attempt_leaves_the_outcome_unknown():
    gives_up = iter([False, True])
    with patiently(lambda: next(gives_up)), pytest.raises(PausedError) as caught:
        await repeat_after(TimedOutError("no answer"), PausedError("paused"))
    assert caught.value.outcome is Outcome.UNKNOWN


@pytest.mark.wide
async def test_the_error_keeps_its_class_from_the_leader_through_a_follower_to_a_client(tmp_path):
    async with TypedNodes(tmp_path, CentShop) as nodes:
        await nodes.running[0].call(CentShop.add, 1)
        await begin_pause(nodes.running[0])
        for node in nodes.running.values():
            async with AsyncClient(node) as client:
                for caller in (node, client):
                    with pytest.raises(PausedError):
                        await caller.call(CentShop.add, 1)
