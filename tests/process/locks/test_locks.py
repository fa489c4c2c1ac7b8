"""Locks and jobs of real processes that are killed, paused and cut off, with clocks a year off."""

import asyncio
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import NamedTuple

import httpx
import pytest

from harness.clocks.idleness import idle_seconds_until
from harness.servers.locking_app import TTL_SECONDS
from harness.waiting import TIMEOUT_SECONDS, until
from rafthttp import cli
from rafthttp.testing import TestCluster

YEAR_SECONDS = 365 * 24 * 3600

TAKEOVER_SECONDS_MAX = 7 / 6 * TTL_SECONDS + 5
"""An abandoned lock is found after a ttl and a sixth. Besides, the holder may have been the leader.
Only the time counts in which the processes are idle."""

STALL_SECONDS_MIN = 0.1 * TTL_SECONDS
"""A holder stops so long before its lock is free. To be late, it must have stood still as long."""

LATE_USES_MAX = 3
"""How often a process may use a lock that it lost while the test or a busy machine paused it."""


class Use(NamedTuple):
    """One use of the lock."""

    time: float
    fence: int
    member: str


class Uses:
    """What the processes of `harness.servers.locking_app` wrote about their lock."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def log(self, member: str) -> Path:
        return self._directory / f"{member}.log"

    def all(self) -> list[Use]:
        """Return the uses by all processes, in the order of time."""
        found: list[Use] = []
        for log in self._directory.glob("*.log"):
            for line in log.read_text().split("\n")[:-1]:  # the last one may be half written
                kind, at, value = line.split(" ", 2)
                if kind == "use":
                    found.append(Use(float(at), int(value), log.stem))
        return sorted(found)

    def first(self, after: float, but: str = "") -> Use | None:
        """Return the first use after a time by any process but one."""
        return next((use for use in self.all() if use.time > after and use.member != but), None)

    def has_fence_above(self, fence: int) -> bool:
        return any(use.fence > fence for use in self.all())

    def check_one_holder(self) -> None:
        """Check that a process uses an outdated fence only directly after it has stood still."""
        highest = 0
        times_by_fence: dict[int, list[float]] = defaultdict(list)
        for use in self.all():
            earlier = times_by_fence[use.fence]
            if use.fence < highest and len(earlier) >= LATE_USES_MAX:
                has_just_woken = use.time - earlier[-LATE_USES_MAX] >= STALL_SECONDS_MIN
                assert has_just_woken, f"two holders: {use}"
            earlier.append(use.time)
            highest = max(highest, use.fence)


@pytest.mark.parametrize(
    "error", [pytest.param(0, marks=pytest.mark.soak), YEAR_SECONDS], ids=["right", "wrong"]
)
async def test_one_process_at_a_time_holds_a_lock_and_each_run_counts_once(
    tmp_path: Path, error: int
) -> None:
    uses = Uses(tmp_path)
    async with TestCluster("harness.servers.locking_app:app") as cluster:

        async def lose(fault: Callable[[str], Awaitable[None]]) -> str:
            """Let a fault hit the holder, and wait until another process holds the lock."""
            await cluster.ready()  # or the fault leaves no quorum until a process has started
            begin = time.monotonic()
            holder = (await until(lambda: uses.first(begin), "somebody holds the lock")).member
            pids = [member.process.pid for member in cluster.members.values()]
            struck = time.monotonic()
            takeover = asyncio.to_thread(
                idle_seconds_until, lambda: uses.first(struck, holder) is not None, pids
            )
            _, idle_seconds = await asyncio.gather(fault(holder), takeover)
            assert idle_seconds < TAKEOVER_SECONDS_MAX
            return holder

        async def pause(member: str) -> None:
            cluster.pause(member)

        async def cut_off(member: str) -> None:
            cluster.partition(member)

        for member, seconds in zip(cluster.members.values(), (error, 0, -error), strict=True):
            member.environment |= {
                "LOCKING_LOG": str(uses.log(member.id)),
                "CLOCK_ERROR": str(seconds),
            }
            await cluster.kill(member.id)
            await cluster.start(member.id)
        for _ in range(2):
            await cluster.start(await lose(cluster.kill))
            paused = await lose(pause)
            cluster.resume(paused)
            await lose(cut_off)
            cluster.heal()
        await lose(cluster.stop)
        uses.check_one_holder()

        member = next(one for one in cluster.members.values() if one.runs)
        async with httpx.AsyncClient(timeout=20) as client:
            written = (await client.get(f"{member.url}/written")).json()
        # With a clock that is far ahead, a process may not run jobs.
        assert error or len(written) > 3
        assert set(written.values()) <= {1}


async def test_a_holder_learns_of_a_release_before_the_next_one_begins(tmp_path: Path) -> None:
    uses = Uses(tmp_path)
    async with TestCluster("harness.servers.locking_app:app") as cluster:
        for member in cluster.members.values():
            member.environment["LOCKING_LOG"] = str(uses.log(member.id))
            await cluster.kill(member.id)
            await cluster.start(member.id)
        await cluster.ready()
        secret_file = cluster.members["n1"].environment["RAFTHTTP_SECRET_FILE"]
        options = ["--url", cluster.url("n1"), "--secret-file", secret_file, "--timeout=60"]
        await until(uses.all, "somebody holds the lock")

        def has_learned(member: str) -> bool:
            log = uses.log(member)
            return log.exists() and "the cluster refused to renew it" in log.read_text()

        # On a busy machine, a holder may lose its lock before the release reaches it.
        async with asyncio.timeout(TIMEOUT_SECONDS):
            while not all(map(has_learned, cluster.members)):
                fence = uses.all()[-1].fence
                words = ["lock", "release", "x", f"--fence={fence}", "--yes", *options]
                await asyncio.to_thread(cli.run, words)
                await until(partial(uses.has_fence_above, fence), "the next holder begins")
        uses.check_one_holder()
