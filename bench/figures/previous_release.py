"""Compare today's code with the previous release: the main rates, the cache and Celery.

    python -m bench.figures.previous_release [--quick]

The loads are those of `bench.compare.MAIN_TABLES`, `one_member` and `queues`, as plain Python. Each
version has its own members and callers. They take turns, and each goes first in every other pair.
A ratio is today's rate divided by the release's.

A row is marked if today's code is slower in every pair. Equal code gets that mark in one of 64 rows
by chance, so repeat the run before you look for a cause. A quick run has one pair, and no marks.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final
from unittest.mock import patch

from bench.compare import MAIN_TABLES, Table
from bench.figures import one_member, queues
from bench.figures.figure import Figure, Line, main
from bench.figures.releases import Pair, Values, line
from bench.pairs import running
from bench.peers.base import Cluster, LineProcess, Load, sample
from bench.peers.standalone_members import TODAY, run_members
from harness.releases.library import RELEASES, Library, build

PAIRS: Final = 6
_TASKS: Final = 400


def take_turns(versions: Sequence[Callable[[], Values]], count: int) -> list[Pair]:
    """Return `count` pairs of runs. In `versions` and in each pair, the release comes first."""
    old, new = versions
    pairs: list[Pair] = []
    for number in range(count):
        order = (new, old) if number % 2 else (old, new)
        values = {run: run() for run in order}
        pairs.append((values[old], values[new]))
    return pairs


def judge(what: str, pairs: Sequence[Pair], key: str = "rate") -> Line:
    """Return the line for a rate. Fewer than `PAIRS` pairs cannot tell a loss from noise."""
    measured = line(what, pairs, key)
    if len(pairs) < PAIRS:
        return measured
    is_met = any(new[key] >= old[key] for old, new in pairs)
    return replace(measured, goal="≥ 1 in some pair", met=is_met)


def _compare_table(
    table: Table, libraries: Sequence[Library], count: int, directory: Path | None
) -> Iterator[Line]:
    def run(cluster: Cluster, load: Load) -> Values:
        return {"rate": sample(cluster, load).commits_a_second}

    with ExitStack() as stack:
        clusters: list[Cluster] = []
        for library in libraries:
            # A cluster gives the variables of its start to its callers, too.
            with patch.dict(os.environ, PYTHONPATH=str(library.source)):
                make = table.maker(library.name, compiled=False)
                clusters.append(stack.enter_context(running(make, directory)))
        for load, _ in table.loads():
            pairs = take_turns([partial(run, cluster, load) for cluster in clusters], count)
            role = "a follower" if load.on_follower else "the leader"
            yield judge(f"{_name_load(table)}, {load.clients} at a time on {role}", pairs)


def _name_load(table: Table) -> str:
    """Return the title without the peer. Some tables differ only in that."""
    return table.title.partition(", against ")[0]


def _compare_cache(
    row: one_member.Row, libraries: Sequence[Library], count: int, directory: Path | None
) -> Line:
    def run(callers: list[LineProcess], url: str) -> Values:
        return {"rate": one_member.measure_rate(callers, url, row.call)}

    with ExitStack() as stack:
        versions: list[Callable[[], Values]] = []
        for library in libraries:
            (member,) = stack.enter_context(run_members(1, directory, library))
            callers = one_member.start_callers(stack, member, row, library)
            versions.append(partial(run, callers, f"rafthttp://{member.address}"))
        take_turns(versions, 1)  # the callers start and connect
        what = f"one member: {row.title}, {row.clients} at a time"
        return judge(what, take_turns(versions, count))


def _compare_celery(
    libraries: Sequence[Library], count: int, directory: Path | None
) -> Iterator[Line]:
    def run(broker: queues.Broker) -> Values:
        return broker.round(_TASKS)._asdict()

    with ExitStack() as stack:
        versions: list[Callable[[], Values]] = []
        for library in libraries:
            home = Path(stack.enter_context(tempfile.TemporaryDirectory("", "bench-", directory)))
            versions.append(partial(run, queues.start_members(stack, home, library)["leader"]))
        pairs = take_turns(versions, count)
    yield judge("Celery: one producer enqueues", pairs, "enqueued_a_second")
    yield judge("Celery: a worker drains", pairs, "drained_a_second")


def measure(quick: bool, directory: Path | None) -> Figure:
    """Measure both versions in turn under each load."""
    release = build(RELEASES[-1])
    libraries = (release, TODAY)
    count = 1 if quick else PAIRS
    lines: list[Line] = []
    for table in {_name_load(table): table for table in MAIN_TABLES}.values():
        lines += _compare_table(table, libraries, count, directory)
    lines += (_compare_cache(row, libraries, count, directory) for row in one_member.ROWS)
    lines += _compare_celery(libraries, count, directory)
    return Figure(f"Rates, against release {release.name}", lines)


if __name__ == "__main__":
    main(measure)
