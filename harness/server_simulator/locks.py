"""Simulate locks and jobs on whole servers.

All servers compete for one lock and have the same jobs. First the holder of the lock is killed,
paused and cut off, and another server must take over in time. Then faults happen at random. In
half of the runs, two dates are wrong by a year.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from datetime import datetime
from typing import Final, NamedTuple

from harness.invariants import InvariantError
from harness.server_simulator.application import RATE_ERROR_MAX, Host, Hosts
from harness.server_simulator.loop import VirtualLoop
from harness.server_simulator.run import TIMEOUT
from harness.server_simulator.runs import simulated
from harness.simulator.faults import Faults
from rafthttp import Lock, Node, RaftError, StateMachine, command

_TTL_SECONDS: Final = 1.0
_USE_SECONDS: Final = 0.01
_YEAR_SECONDS: Final = 365 * 24 * 3600
_FAULTS_SECONDS: Final = 5.0
_FAULTS: Final = Faults(
    crash_rate=0.4,
    pause_rate=0.4,
    partition_rate=0.5,
    asymmetric_rate=0.5,
    clog_rate=1,
    reset_rate=1,
    transfer_rate=0.5,
    snapshot_rate=1,
)

_TAKEOVER_SECONDS_MAX: Final = 7 / 6 * _TTL_SECONDS / (1 - RATE_ERROR_MAX) + 6 * TIMEOUT
"""A ttl and a sixth on a slow clock, and an election with a split vote: the holder may have led."""


class Reports(StateMachine):
    """How often the effect of each scheduled run was applied."""

    written: dict[str, int]

    @command
    def write(self, name: str) -> None:
        """Write the report of a run."""
        self.written[name] = self.written.get(name, 0) + 1


class _Use(NamedTuple):
    """One use of a lock, at a time of the world's clock."""

    fence: int
    host: Host
    time: float


class _Run:
    """The application, its faults and its checks."""

    def __init__(self, loop: VirtualLoop, rng: random.Random) -> None:
        self.hosts = Hosts(loop, rng, self._program, self._compete)
        self._loop, self._rng = loop, rng
        self._last: dict[str, _Use] = {}
        self._overlaps: list[str] = []
        self._written: set[str] = set()
        self._reminders: Counter[datetime] = Counter()
        self._imports = 0
        self._has_wrong_dates = rng.random() < 0.5

    def _program(self, host: Host) -> Node:
        node = host.new_node(Reports)

        async def report(lock: Lock, due: datetime) -> None:
            await node.call_once(str(due), Reports.write, str(due))
            self._written.add(str(due))
            await self._use(host, lock, 0.3)  # a crash in this time repeats the run

        async def remind(lock: Lock, due: datetime) -> None:
            self._reminders[due] += 1
            await self._use(host, lock, 0.3)

        async def import_data(_: Lock) -> None:
            self._imports += 1

        node.job(every=2, ttl=_TTL_SECONDS)(report)
        node.job(every=2, ttl=_TTL_SECONDS, retry=False)(remind)
        node.job(once=True, ttl=_TTL_SECONDS)(import_data)
        return node

    async def _compete(self, host: Host, node: Node) -> None:
        while True:
            try:
                async with node.lock("x", ttl=_TTL_SECONDS) as lock:
                    await self._use(host, lock, self._rng.choice((0.05, 0.5, 3.0)))
            except RaftError as error:
                self.hosts.seen[type(error).__name__] += 1
                await asyncio.sleep(_USE_SECONDS)

    async def _use(self, host: Host, lock: Lock, seconds: float) -> None:
        """Use a lock. After a pause, one use may come too late, and `lock.lost` must say so."""
        late = 0
        for _ in range(round(seconds / _USE_SECONDS)):
            last = self._last.get(lock.name)
            if last is None or lock.fence > last.fence or (lock.fence, host) == last[:2]:
                self._last[lock.name] = _Use(lock.fence, host, self._loop.now)
            elif (late := late + 1) > 1 or not lock.lost:
                self._overlaps.append(f"{host.id} uses {lock} after {last.host.id} took it")
            await asyncio.sleep(_USE_SECONDS)

    async def _next_use(self, but: Host | None = None) -> _Use:
        begin = self._loop.now

        def find() -> _Use | None:
            use = self._last.get("x")
            return use if use and use.time > begin and use.host is not but else None

        return await self.hosts.until(find, "a server takes the lock")

    async def _lose_holder(self, fault: str) -> None:
        """Let a fault hit the holder, and check how soon another server has the lock."""
        await self.hosts.equal_state()
        await asyncio.sleep(self._rng.uniform(0.2, 0.6))
        holder = (await self._next_use()).host
        process, begin = holder.process, self._loop.now
        assert process is not None
        if fault == "kill":
            holder.crash()
        elif fault == "pause":
            self._loop.pause(process)
        else:
            links = {(holder.host, one.host) for one in self.hosts.all if one is not holder}
            self.hosts.network.block(links | {(two, one) for one, two in links}, 0.0)
        seconds = (await self._next_use(but=holder)).time - begin
        if seconds > _TAKEOVER_SECONDS_MAX:
            raise InvariantError(f"takeover: it took {seconds:.2f} s after the {fault}")
        self.hosts.network.block(set(), 0.0)
        if process.paused:
            self._loop.resume(process)
        if not process.alive:
            holder.start()

    async def run(self) -> None:
        """Run all phases."""
        hosts = self.hosts
        for host, years in zip(hosts.all, self._rng.sample((-1, 0, 1), 3), strict=True):
            host.date_error = years * _YEAR_SECONDS * self._has_wrong_dates
            host.start()
        await hosts.until(lambda: self._imports, "the job runs that runs once")
        for fault in self._rng.sample(("kill", "pause", "partition"), 3):
            await self._lose_holder(fault)
        faults = hosts.inject(_FAULTS, pause_seconds_min=_TTL_SECONDS / 2)
        await asyncio.sleep(_FAULTS_SECONDS)
        faults.stop()
        await self._next_use()
        written = set(self._written)
        await hosts.until(lambda: self._written - written, "the scheduled job runs again")
        self._check(await hosts.equal_state(), written)

    def _check(self, state: Reports, acknowledged: set[str]) -> None:
        if self._overlaps:
            raise InvariantError(f"two holders: {self._overlaps[0]}")
        if not acknowledged <= set(state.written) or set(state.written.values()) != {1}:
            raise InvariantError(f"jobs: not each run had its effect once: {state.written}")
        if self._imports != 1:
            raise InvariantError(f"jobs: a job with once=True ran {self._imports} times")
        if any(count > 1 for count in self._reminders.values()):
            raise InvariantError(f"jobs: a run with retry=False was repeated: {self._reminders}")


def simulate_locks(seed: int) -> Counter[str]:
    """Run one seed, and return how often each fault and error happened.

    Raises:
        InvariantError: a promise of locks or jobs is broken.
    """
    rng = random.Random(seed)  # noqa: S311 - histories must repeat
    with simulated(rng, f"locks.simulate_locks({seed})") as loop:
        run = _Run(loop, rng)
        loop.run(run.run())
    return run.hosts.seen
