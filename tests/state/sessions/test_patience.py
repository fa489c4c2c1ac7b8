"""Calls within `patiently` outlast their timeout, and take effect once."""

import asyncio
import random
from contextlib import asynccontextmanager
from functools import partial
from itertools import count
from types import SimpleNamespace

import pytest

from harness.queues import celery_results
from harness.waiting import until
from rafthttp import (
    AsyncClient,
    Client,
    Node,
    Outcome,
    QueueFullError,
    StateMachine,
    TimedOutError,
    command,
    query,
)
from rafthttp.contrib.clients import cluster_for
from rafthttp.features.cache.feature import CacheFeature
from rafthttp.features.locks.leases import LockLease
from rafthttp.features.queues import calls
from rafthttp.features.queues.feature import QueueFeature
from rafthttp.member.forwarding.requests import BaseRequests
from rafthttp.member.operations.clients import ClientEndpoint
from rafthttp.raft.errors import OverloadedError, RaftError, SessionExpiredError
from rafthttp.state.sessions import patience
from rafthttp.state.sessions.attempts import Pace
from rafthttp.state.sessions.patience import OUTLAST_OUTAGE, patiently, repeat_harmless

member = celery_results.member


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch):
    monkeypatch.setattr(patience, "_PACE", Pace(1e-6, 1e-6, 0))


@pytest.fixture
def spoiled_methods():
    return [(QueueFeature, "answer"), (CacheFeature, "answer")]


@pytest.fixture
def faults(monkeypatch, spoiled_methods):
    """What happens to the next calls at the member. Each fault ends an ordinary call at once."""
    planned = []

    def spoil(answer):
        async def spoiled(*arguments):
            match planned.pop(0) if planned else None:
                case "refused":
                    raise OverloadedError("refused")
                case "expired":
                    raise SessionExpiredError("expired", outcome=Outcome.DEFINITE)
                case "unanswered":
                    await answer(*arguments)
                    raise OverloadedError("unanswered", outcome=Outcome.UNKNOWN)
            return await answer(*arguments)

        return spoiled

    # A batch would pass these methods by.
    monkeypatch.setattr(ClientEndpoint, "_is_ordinary", lambda *_: False)
    for owner, name in spoiled_methods:
        monkeypatch.setattr(owner, name, spoil(getattr(owner, name)))
    return planned


@pytest.fixture(params=["node", "async client", "client"])
def caller(request):
    return request.param


@asynccontextmanager
async def open_node(caller):
    async with Node() as node, AsyncClient(node) as client:
        with Client(node) as blocking:
            ways = {
                "node": lambda: node.enqueue("mail"),
                "async client": lambda: client.enqueue("mail"),
                "client": lambda: asyncio.to_thread(blocking.enqueue, "mail"),
            }
            yield node, ways[caller]


async def count_mails(node):
    return sum(queue.waiting for queue in await node._ask(calls.read_stats("task/mail")))


async def test_each_message_is_added_once_whatever_fails(caller, faults):
    async with open_node(caller) as (node, enqueue):
        faults += random.Random(1).choices(["refused", "unanswered", None], k=30)
        with patiently():
            numbers = await asyncio.gather(*(enqueue() for _ in range(faults.count(None) + 1)))
        assert not faults
        assert await count_mails(node) == len(numbers) == len(set(numbers))


async def test_a_call_after_the_block_fails_as_usual(caller, faults):
    async with open_node(caller) as (_, enqueue):
        with patiently():
            await enqueue()
        faults.append("refused")
        with pytest.raises(OverloadedError):
            await enqueue()


async def test_a_command_gets_a_new_session_only_if_it_was_not_applied(caller, faults):
    async with open_node(caller) as (node, enqueue):
        faults += ["refused", "expired", None, "unanswered", "expired"]
        with patiently():
            await enqueue()
            with pytest.raises(SessionExpiredError) as caught:
                await enqueue()
            await enqueue()
        assert caught.value.outcome is Outcome.UNKNOWN
        assert await count_mails(node) == 3


async def test_an_outer_block_gives_up_with_the_outcome_of_all_attempts(caller, faults):
    async with open_node(caller) as (_, enqueue):
        faults += ["unanswered", "refused"]
        with patiently(lambda: not faults), patiently(), pytest.raises(OverloadedError) as caught:
            await enqueue()
        assert caught.value.outcome is Outcome.UNKNOWN


async def test_a_full_queue_is_no_outage(caller):
    async with open_node(caller) as (node, enqueue):
        await enqueue()
        await node._ask(calls.set_limit("task/mail", 1))
        with patiently(), pytest.raises(QueueFullError):
            await enqueue()


async def test_the_stop_of_a_node_ends_its_waiting_call(faults):
    async with Node() as node:
        faults += ["refused"] * 100_000
        with patiently():
            waiting = asyncio.create_task(node.publish("news", 1))
            await until(lambda: len(faults) < 99_998)
            await node.stop()
            with pytest.raises(RaftError):
                await waiting
        assert faults


def test_results_wait_but_the_cache_does_not(member, faults):
    caches = cluster_for(None)
    results = caches.namespace("default", OUTLAST_OUTAGE)
    caches.blocking.set("parts", 0)
    with patiently():
        faults += ["unanswered", "refused", None, "refused"]
        results.incr("parts")
        assert results.get("parts") == 1
        faults += ["unanswered", "expired"]
        results.set("result", "done")
        faults.append("refused")
        with pytest.raises(OverloadedError):
            caches.blocking.get("parts")


def test_a_harmless_step_is_repeated_only_within_the_block():
    attempts = count(1)

    def step():
        if (attempt := next(attempts)) < 4:
            raise TimedOutError("no leader")
        return attempt

    with pytest.raises(TimedOutError):
        repeat_harmless(step)
    with patiently():
        assert repeat_harmless(step) == 4


async def test_a_background_task_is_patient_only_while_its_block_runs(caller, faults):
    async def enqueue_patiently():
        with patiently():
            return await enqueue()

    async with open_node(caller) as (node, enqueue):
        faults += ["refused", "refused"]
        with patiently():
            left_behind = asyncio.create_task(enqueue())
        with pytest.raises(OverloadedError):
            await left_behind
        with patiently(lambda: True):
            with_own_block = asyncio.create_task(enqueue_patiently())
        await with_own_block
        assert await count_mails(node) == 1


class Receipts(StateMachine):
    sent: int = 0

    @command
    def add(self) -> int:
        self.sent += 1
        return self.sent

    @query
    def count(self) -> int:
        return self.sent

    @query
    def refuse(self) -> None:
        raise OverloadedError("the shop is busy")


spoils_state = pytest.mark.parametrize(
    "spoiled_methods", [[(BaseRequests, "apply"), (BaseRequests, "read_index")]], ids=["state"]
)


@asynccontextmanager
async def open_receipts(caller, **options):
    async with Node(Receipts) as node, AsyncClient(node, **options) as client:
        with Client(node, **options) as blocking:
            on_thread = SimpleNamespace(
                call=partial(asyncio.to_thread, blocking.call),
                call_once=partial(asyncio.to_thread, blocking.call_once),
            )
            await node.call(Receipts.count)
            yield {"node": node, "async client": client, "client": on_thread}[caller]


@pytest.mark.slow
@spoils_state
async def test_each_command_is_applied_once_whatever_fails(caller, faults):
    choices = random.Random(2).choices
    async with open_receipts(caller) as shop:
        with patiently():
            for sent in range(0, 6, 2):
                faults += choices(["refused", "unanswered"], k=3)
                assert await shop.call(Receipts.add) == sent + 1
                faults += choices(["refused", "unanswered"], k=3)
                assert await shop.call_once(f"order/{sent}", Receipts.add) == sent + 2
                faults += ["refused", "refused"]
                assert await shop.call(Receipts.count) == sent + 2
                assert not faults
        assert await shop.call_once("order/0", Receipts.add) == 2
        faults.append("refused")
        with pytest.raises(OverloadedError):
            await shop.call(Receipts.add)


@spoils_state
async def test_a_read_waits_unless_it_has_a_timeout(faults):
    async with open_receipts("node") as node:
        with patiently():
            faults += ["refused", None, "refused", None, "refused"]
            assert (await node.read()).sent == 0
            await node.linearizable()
            with pytest.raises(OverloadedError):
                await node.linearizable(timeout=30)


@spoils_state
@pytest.mark.parametrize("caller", ["async client", "client"])
async def test_a_client_with_a_timeout_of_its_own_does_not_wait(caller, faults):
    async with open_receipts(caller, timeout=30) as shop:
        faults.append("refused")
        with patiently(), pytest.raises(OverloadedError):
            await shop.call(Receipts.add)


@pytest.mark.slow
@spoils_state
async def test_a_command_waits_only_while_its_lock_is_held(caller, faults, monkeypatch):
    async with open_receipts(caller) as shop, Node() as keeper, keeper.lock("till", ttl=600):
        with patiently(), monkeypatch.context() as patch:
            faults += ["refused", None, "refused"]
            assert await shop.call(Receipts.add) == 1
            patch.setattr(LockLease, "is_held", lambda *_: False)
            with pytest.raises(OverloadedError):
                await shop.call(Receipts.add)


async def test_an_error_of_the_method_is_no_outage(caller):
    async with open_receipts(caller) as shop:
        with patiently(partial(pytest.fail, "repeated")), pytest.raises(Exception, match="is busy"):
            await shop.call(Receipts.refuse)


async def test_a_node_that_does_not_run_is_no_outage():
    node = Node(Receipts)
    for call in node.read, node.linearizable, partial(node.call, Receipts.add):
        with patiently(), pytest.raises(RaftError):
            await call()


@spoils_state
@pytest.mark.parametrize("kind", ["async def", "def"])
async def test_a_task_whose_command_meets_an_outage_runs_once(kind, faults):
    node = Node(Receipts)
    receipts = []

    async def mail_on_loop() -> None:
        faults.extend(["unanswered", "refused", "unanswered"])
        receipts.append(await node.call(Receipts.add))

    def mail_on_thread() -> None:
        with Client(node) as client:
            faults.extend(["unanswered", "refused", "unanswered"])
            receipts.append(client.call(Receipts.add))

    mail = node.task(attempts=1)(mail_on_thread if kind == "def" else mail_on_loop)
    async with node:
        await node.enqueue(mail)
        await until(lambda: receipts)
        assert receipts == [1]
