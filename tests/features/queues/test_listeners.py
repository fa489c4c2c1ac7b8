"""Listeners and marks in virtual time, with a member that is slow or cut off."""

import asyncio
import random
from contextlib import asynccontextmanager
from functools import partial

import pytest

from harness.clocks.virtual_time import in_virtual_time
from rafthttp.features.locks.claims import read_clock
from rafthttp.features.queues import listeners, marks, ring
from rafthttp.features.queues.listeners import Listeners, TopicListener
from rafthttp.features.queues.operations import TOPICS_MAX
from rafthttp.support.supervisor import BackgroundTasks

CLOCK_AHEAD_SECONDS = 10**6


class Member:
    def __init__(self, tasks):
        self.ring = ring.Ring(0)
        self.lag = lambda _heard: 0.01
        self.is_reachable = asyncio.Event()
        self.is_reachable.set()
        self.listeners = Listeners(self.ask, tasks)

    def now_ns(self):
        return round((read_clock() + CLOCK_AHEAD_SECONDS) * 1e9)

    def publish(self, topic):
        self.ring.add(self.ring.last + 1, topic, b"x", self.now_ns())
        return self.ring.last

    async def ask(self, call):
        topics, after = call.operation.topics, call.operation.after
        assert len(topics or ()) <= TOPICS_MAX
        heard = ring.BroadcastBatch(self.ring.last, 0, {}, [])
        for _ in range(0 if after is None else 20):
            heard = self.ring.after(after, topics)
            if heard.broadcasts or ring.AT_ONCE in (topics or ()):
                break
            await asyncio.sleep(0.05)
        heard.now_ns = self.now_ns()
        await asyncio.sleep(self.lag(heard))
        await self.is_reachable.wait()
        return heard

    def listen(self, topic, after=None):
        heard = []
        listener = TopicListener(topic, lambda index, _: heard.append(index), after)
        self.listeners.add(listener)
        return listener, heard


@asynccontextmanager
async def open_member():
    tasks = BackgroundTasks("a test")
    yield Member(tasks)
    await tasks.close()


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "topic_count"), [(0, 1), (1, 3), (2, 10), (3, 200)])
@in_virtual_time
async def test_each_listener_gets_all_behind_its_start_once(seed, topic_count, monkeypatch):
    monkeypatch.setattr(ring, "ANSWER_BYTES", 20)
    monkeypatch.setattr(listeners, "_DELIVERIES_MAX", 3)
    rng = random.Random(seed)
    sent, listening = {}, []
    async with open_member() as member:
        member.lag = lambda _: rng.uniform(0, 0.05)
        for _ in range(150):
            topic = str(rng.randrange(topic_count))
            sent[member.publish(topic)] = topic
            after = rng.choice([None, rng.randrange(len(sent))])
            listening.append(member.listen(str(rng.randrange(topic_count)), after))
            if rng.random() < 0.2:
                member.listeners.remove(listening.pop(rng.randrange(len(listening)))[0])
            await asyncio.sleep(rng.choice([0, 0, 0.04]))
        await asyncio.sleep(20)
    for listener, heard in listening:
        assert heard == [at for at in sent if at > listener.start and sent[at] == listener.topic]


@in_virtual_time
async def test_many_resuming_listeners_leave_others_a_turn():
    async with open_member() as member:
        for _ in range(50):
            member.publish("old")
        heard = []
        counts_at_turns = []

        def take(index, _body):
            heard.append(index)
            asyncio.get_running_loop().call_soon(lambda: counts_at_turns.append(len(heard)))

        for _ in range(20):
            member.listeners.add(TopicListener("old", take, 0))
        await asyncio.sleep(1)
    assert sorted(set(counts_at_turns)) == [200, 400, 600, 800, 1000]


@in_virtual_time
async def test_new_listeners_do_not_interrupt_a_large_answer():
    async with open_member() as member:
        member.lag = lambda heard: 0.5 if heard.broadcasts else 0.001
        listener, heard = member.listen("live")
        await listener.is_placed.wait()
        member.publish("live")
        for number in range(20):
            member.listen(f"room {number}", 0)
            await asyncio.sleep(0.03)
        assert heard == [1]


@in_virtual_time
async def test_an_answer_that_waited_for_a_paused_process_has_the_time_of_sending():
    async with open_member() as member:
        listener, _ = member.listen("a")
        await listener.is_placed.wait()
        member.lag = lambda _: 30
        member.publish("a")
        sent_at = read_clock()
        await asyncio.sleep(31)
        assert listener.sent_at == pytest.approx(sent_at, abs=0.02)


@in_virtual_time
async def test_marks_keep_their_place_in_a_process_that_is_cut_off():
    async with open_member() as member:
        listener, heard = member.listen("a")
        await listener.is_placed.wait()
        member.is_reachable.clear()
        began = read_clock()
        for name in ("join", "leave", "rejoin"):
            member.publish("a")
            mark = marks.ListenerMark(partial(heard.append, name))
            member.listeners.add_mark(listener, mark)
            await mark.is_placed.wait()
        assert read_clock() - began < 1.5 * marks.WAIT_SECONDS
        member.publish("a")
        member.is_reachable.set()
        await asyncio.sleep(1)
        assert heard == [1, "join", 2, "leave", 3, "rejoin", 4]
