"""Measure what tracing costs: a local read while it is off, and `node.call` while it is on.

    python -m bench.figures.tracing [--quick]

Each value is processor time, and each ratio is the median of pairs that take turns. Reads are
paired with 0.9, which has no hooks. The node is a single member with a disk. The SDK passes the
sampled spans in batches to an exporter that only counts. Its thread's time is included.
"""

from __future__ import annotations

import statistics
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final

from bench.figures.figure import Figure, Line, format_median, main, spread
from bench.figures.releases import Pair
from bench.pairs import take_turns
from bench.peers.base import FailedSampleError, LineProcess
from bench.peers.standalone_members import TODAY, run_members
from harness.releases.library import FIRST_WITH_MARKS, build

_READS: Final = {"client": "`client.cache.get`", "django": "Django's `cache.get`"}
_READ_RATIO_MAX: Final = 1.03
"""A read should keep its speed. This leaves room for the differences between two processes."""
_CALL_RATIO_MAX: Final = 1.15


def _judge(what: str, pairs: Sequence[Pair], ratio_max: float) -> Line:
    before_us = [before["us"] for before, _ in pairs]
    after_us = [after["us"] for _, after in pairs]
    ratios = [after["us"] / before["us"] for before, after in pairs]
    return Line(
        what,
        f"{spread(ratios, 'x')}: {format_median(after_us)} against {format_median(before_us)} µs",
        f"≤ {ratio_max:g} x",
        statistics.median(ratios) <= ratio_max,
        {"before_us": before_us, "after_us": after_us},
    )


def _compare_reads(count: int, directory: Path | None) -> Iterator[Line]:
    with ExitStack() as stack:
        members = []
        readers = []
        for library in (build(FIRST_WITH_MARKS), TODAY):
            (member,) = stack.enter_context(run_members(1, directory, library))
            environment = library.environment(member.data_dir.parent)
            environment["RAFTHTTP_CLIENT_KEY_FILE"] = str(member.key_file)
            command = library.command("bench.peers.local_reader", f"rafthttp://{member.address}")
            reader = LineProcess(command, environment)
            stack.callback(reader.stop)
            members.append(member)
            readers.append(reader)
        for cache, title in _READS.items():
            versions = [partial(reader.ask, {"cache": cache}) for reader in readers]
            take_turns(versions, 20)  # the readers connect, and get their tables
            pairs = take_turns(versions, count)
            yield _judge(f"off: {title}, against 0.9", pairs, _READ_RATIO_MAX)
        if not all(member.read_metrics().get("raft_cache_table_hits_total") for member in members):
            raise FailedSampleError("the reads were not local")


def _compare_calls(count: int, directory: Path | None) -> Iterator[Line]:
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory("", "bench-", directory)))
        command = TODAY.command("bench.peers.traced_node", home / "data")
        node = LineProcess(command, TODAY.environment(home))
        stack.callback(node.stop)
        for callers, share in ((1, 1.0), (1, 0.1), (16, 1.0)):
            requests = [{"share": sampled, "callers": callers} for sampled in (None, share)]
            versions = [partial(node.ask, request) for request in requests]
            take_turns(versions, 1)
            pairs = take_turns(versions, count)
            what = f"on: `node.call`, {callers} at a time, {share:.0%} sampled"
            yield _judge(what, pairs, _CALL_RATIO_MAX)


def measure(quick: bool, directory: Path | None) -> Figure:
    """Measure both costs."""
    count = 6 if quick else 30
    lines = [*_compare_reads(5 * count, directory), *_compare_calls(count, directory)]
    return Figure("The cost of tracing", lines)


if __name__ == "__main__":
    main(measure)
