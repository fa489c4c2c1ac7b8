"""Simulate tasks and broadcasts on three servers, one of which may have a wrong time of day.

Every process enqueues tasks, directly and from a command, runs them, publishes and subscribes.
Servers are killed, paused and cut off for longer than a lease, and then at random. At last, a task
kills each process that runs it. Times are the true ones.

| name | rule |
|---|---|
| lost | Each accepted task runs to its end. |
| lease | Apart from retries, a message is handed out again only after its consumer's lease. |
| together | The tasks that commands have enqueued are those of the changes in the state. |
| early | With right clocks, no task begins earlier than the clocks are apart. |
| dead letters | The task that kills its process is the only dead letter. |
| order | Subscribers get broadcasts in one order, and none twice. |
| gap | A subscriber gets each broadcast, or a notice of the gap that has it. |
| idle | A consumer without messages writes only its renewals. |
| states | All copies are equal. |
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter, defaultdict
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from typing import Final
from unittest import mock

from harness.invariants import InvariantError
from harness.server_simulator.application import Host
from harness.server_simulator.cache import CLOCKS, SlowHosts, cluster_state
from harness.server_simulator.loop import PROCESS, Process, VirtualLoop
from harness.server_simulator.runs import simulated
from harness.simulator.faults import Faults
from rafthttp import MissedBroadcastsError, Node, RaftError, StateMachine, command
from rafthttp.features.locks.claims import read_clock
from rafthttp.features.locks.leases import RENEWALS
from rafthttp.features.queues import runner
from rafthttp.features.queues.consumer import Consumer, Delivery

EVENTS: Final = ("kill", "pause", "partition", "faults", "restart of all")
_TTL_SECONDS: Final = 2.0
_FAULTS_SECONDS: Final = 4.0
_POISON: Final = "poison"
_FAULTS: Final = Faults(
    crash_rate=0.5,
    pause_rate=0.4,
    partition_rate=0.7,
    asymmetric_rate=0.5,
    clog_rate=2,
    reset_rate=1,
    transfer_rate=0.7,
    snapshot_rate=1,
)


class Shop(StateMachine):
    """Orders, each of which has a task."""

    orders: list[str]

    @command
    def order(self, texts: list[str], delay: float) -> None:
        """Add orders, and enqueue their tasks."""
        for text in texts:
            self.orders.append(text)
            self.enqueue("work", text, delay=delay)


class _Run:
    """The application, its faults and its checks."""

    def __init__(self, loop: VirtualLoop, rng: random.Random, clock: str) -> None:
        self.hosts = SlowHosts(loop, rng, self._program, self._use)
        self._loop, self._rng, self._clock = loop, rng, clock
        self._wrong = rng.choice(self.hosts.all)
        self._numbers = count()
        self._is_busy = False
        self._due: dict[str, float] = {}
        self._accepted: set[str] = set()
        self._begun: Counter[str] = Counter()
        self._done: set[str] = set()
        self._holders: dict[int, tuple[Delivery, Process]] = {}
        self._published: set[tuple[int, str]] = set()
        self._starts: dict[Host, int] = {}
        self._heard: defaultdict[Host, list[tuple[int, str | None]]] = defaultdict(list)
        self._failure: InvariantError | None = None

    def _fail(self, text: str) -> None:
        """Keep a failure, which a server would take for an error of its task."""
        self._failure = self._failure or InvariantError(text)

    # -- the application

    def consumer(self, take: Callable[[Delivery], object]) -> Consumer:
        """Return a consumer with a short lease, whose deliveries are checked."""

        def checked(delivery: Delivery) -> None:
            if delivery.message in self._holders:
                before, process = self._holders[delivery.message]
                is_retry = delivery.attempts > before.attempts
                self.hosts.seen["retry" if is_retry else "repetition"] += 1
                has_lease = process.context.copy().run(read_clock) < before.life.valid_until
                if not is_retry and (has_lease or delivery.losses <= before.losses):
                    self._fail(f"lease: {process.name} has {before}, and another has {delivery}")
            self._holders[delivery.message] = delivery, PROCESS.get()
            take(delivery)

        return Consumer(checked, ttl=_TTL_SECONDS)

    def _program(self, host: Host) -> Node:
        node = host.new_node(Shop)

        async def work(text: str) -> None:
            self._begun[text] += 1
            early = self._due[text] - self._loop.now
            if self._clock == "right" and early > self._skew():
                self._fail(f"early: {text} begins {early:.3f} s before its time")
            if text.endswith(_POISON):
                self._loop.at(self._loop.now + 0.05, host.crash)
                await asyncio.Event().wait()
            await asyncio.sleep(self._rng.choice((0.1, 0.5, 1.5 * _TTL_SECONDS)))
            if self._begun[text] == 1 and self._rng.random() < 0.15:
                raise RuntimeError("the first attempt fails")
            self._done.add(text)

        node.task(name="work", concurrency=30)(work)
        return node

    async def _use(self, host: Host, node: Node) -> None:
        await asyncio.gather(self._produce(node), self._subscribe(host, node))

    async def _produce(self, node: Node) -> None:
        while True:
            await asyncio.sleep(self._rng.uniform(0, 0.8))
            kind = self._rng.choice(("order", "task", "broadcast"))
            text, delay = f"{kind} {next(self._numbers)}", self._rng.choice((0, 0, 0.4, 2.5))
            if not self._is_busy:
                continue
            self._due[text] = self._loop.now + delay
            with suppress(RaftError):
                if kind == "broadcast":
                    self._published.add((await node.publish("news", text), text))
                    continue
                if kind == "order":
                    await node.call(Shop.order, [text], delay)
                else:
                    await node.enqueue("work", text, delay=delay)
                self._accepted.add(text)

    async def _subscribe(self, host: Host, node: Node) -> None:
        """Go on where the last process of this host has ended."""
        heard = self._heard[host]
        while True:
            after = heard[-1][0] if heard else self._starts.get(host)
            with suppress(RaftError):
                async with node.subscribe("news", str, after=after) as news:
                    self._starts.setdefault(host, news.index)
                    while True:
                        try:
                            text = await anext(news)
                        except MissedBroadcastsError:
                            text = None
                        self.hosts.seen["broadcast" if text else "gap"] += 1
                        heard.append((news.index, text))
            await asyncio.sleep(0.1)

    # -- faults

    def _skew(self) -> float:
        """Return how far the times of day are apart. Even right ones are, by under a second."""
        dates = [self._loop.now * one._rate + one.date_error for one in self.hosts.all]
        return max(dates) - min(dates) + 0.001

    def _set_clock(self) -> None:
        self._wrong.date_error = self._rng.choice(CLOCKS[self._clock])
        if self._wrong.process is not None:
            self._wrong.process.date_error = self._wrong.date_error

    async def _pass(self, seconds: float) -> None:
        ends = self._loop.now + seconds
        while self._loop.now < ends:
            await asyncio.sleep(0.25)
            if self._failure is not None:
                raise self._failure
            if self._clock == "jumping" and self._rng.random() < 0.3:
                self._set_clock()

    async def _happen(self, event: str) -> None:
        hosts = self.hosts
        if event == "faults":
            faults = hosts.inject(_FAULTS, pause_seconds_min=_TTL_SECONDS / 2)
            await self._pass(_FAULTS_SECONDS)
            faults.stop()
            return
        if event == "restart of all":
            for host in hosts.all:
                host.crash()
            await self._pass(2 * _TTL_SECONDS)
            return
        victim = self._rng.choice(hosts.all)
        others, process = [one for one in hosts.all if one is not victim], victim.process
        assert process is not None
        if event == "kill":
            victim.crash(silent=self._rng.random() < 0.5)
        elif event == "pause":
            self._loop.pause(process)
        else:
            hosts.cut_off(victim)
        await self._pass(2 * _TTL_SECONDS)
        for host in others:  # so the victim may get a snapshot in place of broadcasts
            assert host.raft is not None
            with suppress(RaftError):
                await hosts.run_in(host, host.raft.snapshot())
        hosts.cut_off()
        if process.paused:
            self._loop.resume(process)

    async def _drain(self) -> Node:
        """Wait until no message waits, is delayed or is held, and return the leader's node."""
        for _ in range(60):
            await self._pass(1)
            node = (await self.hosts.start()).node
            assert node is not None
            if not cluster_state(node).queued_bytes:
                return node
        raise InvariantError(f"lost: these never end: {cluster_state(node).message_queues}")

    async def _poison(self, node: Node) -> None:
        """Enqueue the task that kills its process, amid others that share its consumers."""
        texts = [f"order beside {number}" for number in range(12)]
        texts.insert(self._rng.randrange(len(texts)), f"order {_POISON}")
        self._due |= dict.fromkeys(texts, 0.0)
        self._accepted.update(texts)
        (host,) = (one for one in self.hosts.all if one.node is node)
        host.spawn(node.call(Shop.order, texts, 0.0))

    async def run(self, events: tuple[str, ...]) -> None:
        """Let each event happen once, in a random order."""
        hosts = self.hosts
        self._set_clock()
        await hosts.start()
        self._is_busy = True
        for event in self._rng.sample(events, len(events)):
            await hosts.lead(self._rng.choice((self._wrong, *hosts.all)))
            await self._pass(1.5)
            await self._happen(event)
            await hosts.start()
        self._is_busy = False
        await self._poison(await self._drain())
        self._check_tasks(node := await self._drain())
        await self._check_idle(node)
        self._check_broadcasts()
        await hosts.equal_state(cluster_state)

    # -- checks

    def _check_tasks(self, node: Node) -> None:
        dead = list(cluster_state(node).dead_letters.values())
        if [_POISON.encode() in one.body for one in dead] != [True]:
            raise InvariantError(f"dead letters: they are {dead}")
        tasks = sorted(text for text in self._begun if text.startswith("order"))
        if tasks != sorted(node.state.orders):
            raise InvariantError(f"together: {tasks} ran for the orders {node.state.orders}")
        if missing := self._accepted - self._done - {f"order {_POISON}"}:
            raise InvariantError(f"lost: {sorted(missing)} did not run")

    async def _check_idle(self, node: Node) -> None:
        await self._pass(_TTL_SECONDS)  # for the claims of dead processes to end
        before = node.raft.last_index
        await self._pass(_TTL_SECONDS)
        if (entries := node.raft.last_index - before) > len(self.hosts.all) * (RENEWALS + 1):
            raise InvariantError(f"idle: {entries} entries within one lease")

    def _check_broadcasts(self) -> None:
        known = self._published | {one for own in self._heard.values() for one in own if one[1]}
        if not len(known) == len(dict(known)) == len({text for _, text in known}):
            raise InvariantError(f"order: indexes and broadcasts do not match: {sorted(known)}")
        for host, start in self._starts.items():
            position = start
            for index, text in [*self._heard[host], (1 << 62, "the end")]:
                if index <= position:
                    raise InvariantError(f"order: {host.id} got {index} after {position}")
                if text and (missed := [one for one in known if position < one[0] < index]):
                    raise InvariantError(f"gap: {host.id} has no notice of {sorted(missed)}")
                position = index


def simulate_queues(
    seed: int, clock: str = "right", events: tuple[str, ...] = EVENTS
) -> Counter[str]:
    """Run one seed, and return how often each fault, repetition and gap happened.

    Args:
        seed: decides everything that is random.
        clock: one of `cache.CLOCKS`.
        events: some of `EVENTS`.

    Raises:
        InvariantError: a promise of queues or broadcasts is broken.
    """
    rng = random.Random(seed)  # noqa: S311 - histories must repeat
    with simulated(rng, f"queues.simulate_queues({seed}, {clock!r}, {events})") as loop:
        run = _Run(loop, rng, clock)
        with mock.patch.object(runner, "Consumer", run.consumer):
            loop.run(run.run(events))
    return run.hosts.seen
