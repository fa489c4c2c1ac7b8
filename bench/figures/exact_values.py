"""Measure what exact values cost, against the last release with format 1.

    python -m bench.figures.exact_values

One process runs each release, and they take turns. Each value is processor time, and a ratio is the
median of those of neighbouring runs. Objects have four fields. If the compiled package is built,
the release is compiled too, once.
"""

from __future__ import annotations

import os
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from bench.figures.figure import Figure, Line, main
from bench.peers import ours
from harness.processes.program import Program
from harness.releases.library import LAST_WITH_FORMAT_1, ROOT, Library, build, name_of

_CALLS: Final = {"scalars": "scalars", "dataclass": "a dataclass", "model": "a model"}
_STATES: Final = {
    "texts": "100,000 texts",
    "bookings": "100,000 dataclasses",
    "groups": "25,000 lists of 4 dataclasses",
    "orders": "100,000 models",
}
_STEPS: Final = {"pause": "commands wait for", "write": "write", "restore": "restore"}


def _compiled_release() -> Library:
    target = ROOT / "build" / "releases" / f"{LAST_WITH_FORMAT_1}-compiled"
    if not target.exists():
        with tempfile.TemporaryDirectory() as scratch:
            archive = Program.check_output(["git", "archive", LAST_WITH_FORMAT_1], cwd=ROOT)
            Program.run(["tar", "-x"], cwd=scratch, input=archive, check=True)
            dist = [sys.executable, "-m", "tools.dist", "--this-python", "dist"]
            Program.run(dist, cwd=scratch, check=True, stdout=sys.stderr)
            (wheel,) = Path(scratch, "dist").glob("*-cp3*.whl")
            pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps"]
            Program.run([*pip, "--target", target, wheel], check=True)
    return Library("compiled release", target)


def _compare(libraries: tuple[Library, Library], how: str, runs: int) -> Iterator[Line]:
    with ExitStack() as stack:
        workers = [
            stack.enter_context(
                Program(
                    library.command("bench.peers.values_worker"),
                    env={**os.environ, "PYTHONPATH": f"{library.source}{os.pathsep}{ROOT}"},
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    text=True,
                )
            )
            for library in libraries
        ]

        def line(request: str, what: str, ratio_max: float = 0, us_max: float = 0) -> Line:
            is_call = request.split()[1] in _CALLS
            samples = [
                [_ask(one, request) for one in workers] for _ in range(runs * (1 + 9 * is_call))
            ]
            old, new = (
                min(column) * (1e6 if is_call else 1e3) for column in zip(*samples, strict=True)
            )
            ratio = statistics.median(after / before for before, after in samples)
            unit = "µs" if is_call else "ms"
            goal = f"≤ {ratio_max:g} x" if ratio_max else f"≤ {us_max:g} µs" if us_max else ""
            met = (new <= us_max or ratio <= ratio_max) if goal else None
            measured = f"{ratio:.2f} x (best: {new:.3g} against {old:.3g} {unit})"
            return Line(
                f"{what}, {how}", measured, goal, met, {"unit": unit, "old": old, "new": new}
            )

        for name, text in _CALLS.items():
            ratio_max = 1.1 if name == "scalars" else 0
            yield line(f"caller {name}", f"a call with {text}, at the caller", ratio_max)
            us_max = 0 if ratio_max else 7
            yield line(f"replica {name}", f"a call with {text}, on a replica", ratio_max, us_max)
        for name, text in _STATES.items():
            for step, verb in _STEPS.items():
                yield line(f"{step} {name}", f"{verb} a snapshot of {text}", 2 * (step == "pause"))


def _ask(worker: Program, request: str) -> float:
    assert worker.stdin is not None
    assert worker.stdout is not None
    print(request, file=worker.stdin, flush=True)
    return float(worker.stdout.readline())


def measure(quick: bool, _: Path | None) -> Figure:
    """Compare plain Python, and the compiled packages if today's is built."""
    runs = 2 if quick else 9
    today = Library("today", ROOT / "src")
    lines = list(_compare((build(LAST_WITH_FORMAT_1), today), "interpreted", runs))
    if ours.is_built():
        lines += _compare(
            (_compiled_release(), Library("compiled", ours.COMPILED)), "compiled", runs
        )
    return Figure(f"Exact values against release {name_of(LAST_WITH_FORMAT_1)}", lines)


if __name__ == "__main__":
    main(measure)
