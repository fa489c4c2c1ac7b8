"""Calls within `patiently` outlast their timeout, and take effect once."""

import asyncio
import random
from contextlib import asynccontextmanager
from itertools import count

import pytest

from harness import celery_results
from harness.waiting import until
from rafthttp import AsyncClient, Client, Node, Outcome, QueueFullError, TimedOutError
from rafthttp.contrib.clients import caches_for
from rafthttp.features.cache.feature import CacheFeature
from rafthttp.features.queues import calls
from rafthttp.features.queues.feature import QueueFeature
from rafthttp.raft.errors import OverloadedError, RaftError, SessionExpiredError
from rafthttp.state.sessions import patience
from rafthttp.state.sessions.attempts import Pace
from rafthttp.state.sessions.patience import patiently, repeat_harmless

member = celery_results.member


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch):
    monkeypatch.setattr(patience, "_PACE", Pace(1e-6, 1e-6, 0))


@pytest.fixture
def faults(monkeypatch):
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

    for feature in QueueFeature, CacheFeature:
        monkeypatch.setattr(feature, "answer", spoil(feature.answer))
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
    return sum(queue.waiting for queue in await node._ask(calls.figures("task/mail")))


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
        await node._ask(calls.limit("task/mail", 1))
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
    caches = caches_for(None)
    caches.blocking.set("parts", 0)
    with patiently():
        faults += ["unanswered", "refused", None, "refused"]
        caches.for_results.incr("parts")
        assert caches.for_results.get("parts") == 1
        faults += ["unanswered", "expired"]
        caches.for_results.set("result", "done")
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
