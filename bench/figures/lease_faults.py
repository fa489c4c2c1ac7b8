"""Measure how long writes to the cache wait after a member fails, with leases and without.

    python -m bench.figures.lease_faults [--quick]

Three hosts run gunicorn with two sync workers each. In one cluster, all hold leases when the signal
comes. The other cluster has no local reads, and shows what the fault and the machine cause anyway.
After a follower's fault, the leader's host writes one session after the other. After the leader's,
the time lasts from the signal until a write at another host is answered.
"""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from bench.figures import member_kill
from bench.figures.figure import Figure, Line, main, times_line
from bench.peers.session_site import site, take_leases, write_ms
from harness.hosts import Hosts, paused

GOAL_MS: Final = 150.0
STALL_MS: Final = 50.0
"""A longer write counts as a stall. A write that waits for a lease to end takes longer."""

_WRITE_SECONDS: Final = 1.5
_WARM_UP_WRITES: Final = 20


def _writes_ms(hosts: Hosts, fault: str, prepare: Callable[[], None]) -> list[float]:
    """Kill or freeze a follower's member, and return the times of the following writes."""
    for host in hosts:
        host.wait_for_workers()
    leader = hosts.leader()
    follower = hosts.others(leader)[0]
    victim, times = follower.member(), []
    for _ in range(_WARM_UP_WRITES):
        write_ms(leader)
    prepare()
    with ExitStack() as stack:
        if fault == "frozen":
            stack.enter_context(paused(victim))
        else:
            os.kill(victim, signal.SIGKILL)
        end = time.monotonic() + _WRITE_SECONDS
        while time.monotonic() < end:
            times.append(write_ms(leader))
    if fault == "killed":  # each round then kills a host's first member process
        follower.crash()
        follower.start()
    follower.wait_ready()
    return times


def stall_lines(what: str, rounds: Sequence[Sequence[float]], *, has_goal: bool) -> list[Line]:
    """Report the longest write and the number of stalls, from the milliseconds of each round."""
    longest = [max(times) for times in rounds]
    stalls = [sum(ms > STALL_MS for ms in times) for times in rounds]
    return [
        times_line(f"{what}: the longest write", longest, GOAL_MS if has_goal else None),
        Line(
            f"{what}: writes above {STALL_MS:g} ms",
            " / ".join(map(str, stalls)),
            "≤ 1" if has_goal else "",
            max(stalls) <= 1 if has_goal else None,
            {"stalls": stalls},
        ),
    ]


def _lines(hosts: Hosts, rounds: int, *, has_leases: bool) -> Iterator[Line]:
    def prepare() -> None:
        if has_leases:
            take_leases(hosts)

    name = "with leases" if has_leases else "without leases"
    for fault in ("frozen", "killed"):
        found = [_writes_ms(hosts, fault, prepare) for _ in range(rounds)]
        yield from stall_lines(f"a follower {fault}, {name}", found, has_goal=has_leases)
    times = [member_kill.next_write_ms(hosts, write_ms, prepare) for _ in range(rounds)]
    yield times_line(f"the leader killed, {name}: the next write", times, member_kill.GOAL_MS)


def measure(quick: bool, directory: Path | None) -> Figure:
    """Run one cluster after the other."""
    sides: list[list[Line]] = []
    for has_leases in (True, False):
        with site(directory, local_reads=has_leases, workers=2) as hosts:
            sides.append(list(_lines(hosts, 1 if quick else 3, has_leases=has_leases)))
    lines = [line for pair in zip(*sides, strict=True) for line in pair]
    return Figure("Writes to the cache after a member fails", lines)


if __name__ == "__main__":
    main(measure)
