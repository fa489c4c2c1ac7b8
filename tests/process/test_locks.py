"""Locks and jobs of real processes that are killed, paused and cut off, with clocks a year off."""

import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import NamedTuple

import httpx
import pytest

from harness.servers.locking_app import TTL_SECONDS
from harness.waiting import until
from rafthttp.testing import TestCluster

pytestmark = pytest.mark.process

YEAR_SECONDS = 365 * 24 * 3600

TAKEOVER_SECONDS_MAX = 7 / 6 * TTL_SECONDS + 5
"""An abandoned lock is found after a ttl and a sixth. Besides, the holder may have been the leader,
and the processes share a busy machine."""

LATE_SECONDS_MAX = 0.5
"""How long a process may go on using a lock that it lost while it was paused."""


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
            for line in log.read_text().splitlines():
                kind, at, value = line.split(" ", 2)
                if kind == "use":
                    found.append(Use(float(at), int(value), log.stem))
        return sorted(found)

    def first(self, after: float, but: str = "") -> Use | None:
        """Return the first use after a time by any process but one."""
        return next((use for use in self.all() if use.time > after and use.member != but), None)


@pytest.mark.parametrize(
    "error", [pytest.param(0, marks=pytest.mark.soak), YEAR_SECONDS], ids=["right", "wrong"]
)
async def test_one_process_at_a_time_holds_a_lock_and_each_run_counts_once(
    tmp_path: Path, error: int
) -> None:
    uses = Uses(tmp_path)
    woken: list[tuple[str, float]] = []
    async with TestCluster("harness.servers.locking_app:app") as cluster:

        async def lose(fault: Callable[[str], Awaitable[None]]) -> str:
            """Let a fault hit the holder, and wait until another process holds the lock."""
            await cluster.ready()  # or the fault leaves no quorum until a process has started
            begin = time.monotonic()
            holder = (await until(lambda: uses.first(begin), "somebody holds the lock")).member
            struck = time.monotonic()
            await fault(holder)
            taken = await until(lambda: uses.first(struck, holder), "another takes over")
            assert taken.time - struck < TAKEOVER_SECONDS_MAX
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
            woken.append((paused, time.monotonic()))
            cluster.resume(paused)
            await lose(cut_off)
            cluster.heal()
        await lose(cluster.stop)

        highest = 0
        for use in uses.all():
            if use.fence < highest:
                late = [use.time - at for member, at in woken if member == use.member]
                has_just_woken = any(0 <= seconds < LATE_SECONDS_MAX for seconds in late)
                assert has_just_woken, f"two holders: {use}, {late}"
            highest = max(highest, use.fence)

        member = next(one for one in cluster.members.values() if one.runs)
        async with httpx.AsyncClient(timeout=20) as client:
            written = (await client.get(f"{member.url}/written")).json()
        # With a clock that is far ahead, a process may not run jobs.
        assert error or len(written) > 3
        assert set(written.values()) <= {1}
