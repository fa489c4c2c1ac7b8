"""Measure the processor time and memory of an idle cluster of three.

    python -m bench.figures.idle [--quick] [--directory DIR]

`rafthttp serve`, a `Node` with a `Listener` and without a web framework, and Go's hashicorp/raft,
each with a disk and default settings. The measurement begins some time after all members have
joined. It counts the processor time of all threads over 20 s, and the resident memory at the end.
No requests are sent meanwhile, not even for the status.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable, Generator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from bench import pairs
from bench.figures.figure import Figure, Line, main, spread, summary
from bench.peers import go, members, ours
from bench.peers.base import rss_bytes

CPU_GOAL_PERCENT = 1.5
RSS_GOAL_MIB = 60.0


@dataclass
class Subject:
    """One system, and what it used in each round."""

    name: str
    pids: Callable[[Path | None], Generator[Sequence[int]]]
    """Starts a cluster, yields its processes, the leader's first, and ends it."""
    has_goal: bool = True
    leader_percent: list[float] = field(default_factory=list[float])
    follower_percent: list[float] = field(default_factory=list[float])
    rss_mib: list[float] = field(default_factory=list[float])

    def add(self, percents: Sequence[float], rss: Sequence[float]) -> None:
        """Add a round: each process's memory, and its processor time in percent of a core."""
        self.leader_percent.append(percents[0])
        self.follower_percent += percents[1:]
        self.rss_mib += rss


def serve(directory: Path | None) -> Generator[Sequence[int]]:
    """Start three `rafthttp serve` processes."""
    with members.running(members.Serve, directory) as cluster:
        yield cluster.pids()


def node(directory: Path | None) -> Generator[Sequence[int]]:
    """Start three nodes with their own listeners."""
    with pairs.running(ours.make("node", fsync=True), directory) as cluster:
        yield cluster.pids()


def hashicorp(directory: Path | None) -> Generator[Sequence[int]]:
    """Start three Go nodes."""
    with pairs.running(go.make("Go", bolt=True), directory) as cluster:
        yield cluster.pids()


def cpu_ns(pid: int) -> int:
    """Return the processor time that all threads of a process have used so far."""
    total = 0
    for task in Path(f"/proc/{pid}/task").iterdir():
        try:
            total += int((task / "schedstat").read_text().split()[0])
        except OSError:  # the thread has ended
            continue
    return total


def observe(
    subjects: Sequence[Subject], settle: float, window: float, directory: Path | None
) -> None:
    """Start these clusters, wait until they are idle, and measure them all at the same time.

    Raises:
        MissingPeerError: one of them is not installed.
    """
    with ExitStack() as stack, ThreadPoolExecutor(len(subjects)) as pool:
        begun = [pool.submit(_begin, stack, each, directory) for each in subjects]
        clusters = [future.result() for future in begun]
        time.sleep(settle)
        before = [[cpu_ns(pid) for pid in pids] for pids in clusters]
        began = time.perf_counter()
        time.sleep(window)
        after = [[cpu_ns(pid) for pid in pids] for pids in clusters]
        took_ns = (time.perf_counter() - began) * 1e9
        for subject, pids, starts, ends in zip(subjects, clusters, before, after, strict=True):
            used = [(end - start) / took_ns * 100 for start, end in zip(starts, ends, strict=True)]
            subject.add(used, [rss_bytes(pid) / (1 << 20) for pid in pids])


def _begin(stack: ExitStack, subject: Subject, directory: Path | None) -> Sequence[int]:
    return stack.enter_context(contextmanager(subject.pids)(directory))


def lines_of(subject: Subject) -> list[Line]:
    """Return the processor time and memory of one system as lines of the table."""
    cpu, rss = statistics.median(subject.leader_percent), max(subject.rss_mib)
    goal = subject.has_goal
    return [
        Line(
            f"{subject.name}: the leader's CPU",
            spread(subject.leader_percent, "% of a core"),
            f"≤ {CPU_GOAL_PERCENT:g} %" if goal else "",
            cpu <= CPU_GOAL_PERCENT if goal else None,
            {"leader_cpu_percent": subject.leader_percent},
        ),
        Line(
            f"{subject.name}: a follower's CPU",
            spread(subject.follower_percent, "% of a core"),
            data={"follower_cpu_percent": subject.follower_percent},
        ),
        Line(
            f"{subject.name}: resident memory of a node",
            spread(subject.rss_mib, "MiB"),
            f"≤ {RSS_GOAL_MIB:g} MiB" if goal else "",
            rss <= RSS_GOAL_MIB if goal else None,
            {"rss_mib": subject.rss_mib},
        ),
    ]


def measure(quick: bool, directory: Path | None) -> Figure:
    """Measure each system in turn. A quick run measures all at once, and briefly."""
    subjects = [
        Subject("rafthttp serve", serve),
        Subject("Node without a web framework", node),
        Subject("Go", hashicorp, has_goal=False),
    ]
    missing: list[str] = []
    if not go.BINARY.exists():
        missing.append(f"{subjects.pop().name}: the Go node is not built: make interop")
    if quick:
        observe(subjects, 1.5, 4.0, directory)
    else:
        for subject in subjects:
            observe([subject], 3.0, 15.0, directory)
    lines = [line for subject in subjects for line in lines_of(subject)]
    served, _, *peers = subjects
    cpu = {peer.name: peer.leader_percent for peer in peers}
    memory = {peer.name: peer.rss_mib for peer in peers}
    rows = [
        summary("an idle leader (`rafthttp serve`)", "% of a core", served.leader_percent, cpu),
        summary("memory of an idle member", "MiB", served.rss_mib, memory),
    ]
    return Figure("An idle cluster of three", lines, missing, rows)


if __name__ == "__main__":
    main(measure)
