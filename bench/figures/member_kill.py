"""Measure the next write after the leader's member process is killed, and after its whole host is.

    python -m bench.figures.member_kill

Three hosts run gunicorn with two sync workers each, with disks and default settings. The two kinds
of kill take turns. The time lasts from the signal until a write at another host is answered.
"""

from __future__ import annotations

import os
import signal
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from bench.figures.figure import Figure, Line, main, times_line
from harness.hosts import Host, Hosts, gunicorn, supervised

GOAL_MS: Final = 300.0
_SETTLE_SECONDS: Final = 1.5
"""For a member that has come back to open its spare streams."""

SERVERS: Final = {
    "an automatic start": gunicorn(workers=2),
    "`rafthttp member`": supervised(gunicorn(workers=2)),
}


def next_write_ms(
    hosts: Hosts,
    write: Callable[[Host], object] = lambda host: host.write("text"),
    prepare: Callable[[], object] = lambda: None,
    *,
    is_whole_host: bool = False,
) -> float:
    """Call `prepare`, kill the leader, time a write at another host, and restart the leader."""
    leader = hosts.leader()
    other = hosts.others(leader)[0]
    for host in hosts:
        host.wait_for_workers()
    write(other)
    time.sleep(_SETTLE_SECONDS)
    victims = list(leader.processes()) if is_whole_host else [leader.member()]
    prepare()
    began = time.perf_counter()
    for pid in victims:
        os.kill(pid, signal.SIGKILL)
    write(other)
    ms = (time.perf_counter() - began) * 1000
    if not is_whole_host:
        leader.wait_ready()
    leader.crash()  # `rafthttp member` gives up after five ends of its member within a minute
    leader.start()
    leader.wait_ready()
    return ms


def _lines(name: str, hosts: Hosts, rounds: int) -> Iterator[Line]:
    pairs = [
        [next_write_ms(hosts, is_whole_host=is_whole) for is_whole in (False, True)]
        for _ in range(rounds)
    ]
    yield times_line(f"{name}: the member process", [pair[0] for pair in pairs], GOAL_MS)
    yield times_line(f"{name}: the whole host", [pair[1] for pair in pairs])


def measure(quick: bool, directory: Path | None) -> Figure:
    """Run one cluster after the other."""
    lines: list[Line] = []
    for name, server in SERVERS.items():
        with (
            tempfile.TemporaryDirectory(dir=directory) as scratch,
            Hosts(Path(scratch), server) as hosts,
        ):
            lines += _lines(name, hosts, 2 if quick else 7)
    return Figure("The next write after a kill at the leader", lines)


if __name__ == "__main__":
    main(measure)
