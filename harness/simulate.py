"""Run many seeds of a simulator: `python -m harness.simulate --seeds 1000`.

By default, the simulator of the consensus core runs; with `--servers`, the simulator of whole
servers. Each failing seed is printed with the smallest schedule that still fails, as a test.
`--releases` deploys random releases on whole servers, and prints how often each limit applied.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Sequence
from typing import Final, NamedTuple

from harness.seeds import Failure, Report, run_many
from harness.server_simulator import shrink_server_seed, simulate_server_seeds
from harness.server_simulator.releases import LIMITS, UNDER_A_LIMIT, simulate_release_seeds
from harness.simulator import shrink_seed, simulate_seeds

_PROGRESS_SECONDS: Final = 2.0
_SEEDS_DEFAULT: Final = 1000
# Shrinking one takes about ten seconds.
_SHRUNK_MAX: Final = 3


class _Shrunk(NamedTuple):
    """The smallest run found that still fails."""

    tries: int
    text: str
    steps: Sequence[object]
    test: str


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the seeds; return 1 if any failed, else 0."""
    parser = argparse.ArgumentParser(prog="harness.simulate", description=__doc__)
    parser.add_argument("--seeds", type=_positive, help="number of seeds (default: 1000)")
    parser.add_argument("--minutes", type=float, help="start no new seed after this time")
    parser.add_argument("--first", type=int, default=0, metavar="SEED", help="the first seed")
    parser.add_argument("--jobs", type=_positive, default=2, help="processes (default: 2)")
    kinds = parser.add_mutually_exclusive_group()
    kinds.add_argument("--servers", action="store_true", help="simulate whole servers")
    kinds.add_argument("--releases", action="store_true", help="simulate releases on whole servers")
    given = parser.parse_args(arguments)
    if given.seeds is None and given.minutes is None:
        given.seeds = _SEEDS_DEFAULT
    began = time.monotonic()
    next_line = began + _PROGRESS_SECONDS
    report = Report()
    run = simulate_server_seeds if given.servers else simulate_seeds
    for part in run_many(
        simulate_release_seeds if given.releases else run,
        given.first,
        given.seeds,
        jobs=given.jobs,
        seconds_max=None if given.minutes is None else given.minutes * 60,
    ):
        report.add(part)
        if time.monotonic() >= next_line:
            next_line = time.monotonic() + _PROGRESS_SECONDS
            print(_summary(report, began), file=sys.stderr, flush=True)
    print(_summary(report, began))
    if given.releases:
        _print_releases(report)
    else:
        for number, failure in enumerate(sorted(report.failures)):
            _print_failure(failure, servers=given.servers, shrink=number < _SHRUNK_MAX)
    return 1 if report.failures else 0


def _positive(text: str) -> int:
    number = int(text)
    if number < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return number


def _summary(report: Report, began: float) -> str:
    seconds = max(time.monotonic() - began, 1e-9)
    return (
        f"{report.runs} seeds, {report.runs / seconds:.0f} seeds/s,"
        f" {report.events} events, {len(report.failures)} failures"
    )


def _print_releases(report: Report) -> None:
    for name in (UNDER_A_LIMIT, *LIMITS):
        print(f"{report.seen[name]:6} {name}")
    for failure in sorted(report.failures):
        print(f"\nseed {failure.seed}: {failure.text}")
        print(f"  to repeat it: simulate_releases({failure.seed})")


def _print_failure(failure: Failure, *, servers: bool, shrink: bool) -> None:
    module, call = (
        ("server_simulator", "simulate_servers") if servers else ("simulator", "simulate_core")
    )
    print(f"\nseed {failure.seed}: {failure.text}")
    print(f"  to repeat it: {call}({failure.seed})")
    if not shrink:
        return
    try:
        small = _shrink(failure.seed, servers=servers)
    except ValueError:
        print("  it did not fail again: something other than the seed decided")
        return
    print(f"  the smallest failing run, after {small.tries} tries: {small.text}")
    for step in small.steps:
        print(f"    {step}")
    print(f"  as a test (from harness.{module} import Faults, {call}):")
    print(f"    {small.test}")


def _shrink(seed: int, *, servers: bool) -> _Shrunk:
    """Raises ValueError if the seed does not fail again."""
    if servers:
        run = shrink_server_seed(seed)
        return _Shrunk(run.tries, run.text, (), run.test)
    shrunk = shrink_seed(seed)
    return _Shrunk(
        shrunk.tries, shrunk.outcome.text, shrunk.outcome.injections, shrunk.schedule.test
    )


if __name__ == "__main__":
    sys.exit(main())
