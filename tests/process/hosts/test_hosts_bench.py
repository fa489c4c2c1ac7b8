"""The benchmark of workers runs, and compares each round with that of a single process."""

from pathlib import Path

import pytest

from bench.figures.workers import ASGI, CASES, RATIOS_MAX, WSGI, Case, measure, time_line

pytestmark = pytest.mark.usefixtures("real_starts")


@pytest.mark.gate
def test_only_an_asgi_worker_has_a_goal_and_a_read_has_the_stricter_one() -> None:
    single_ms = [1.0, 10.0, 2.0]
    ratios = [1.4, 1.4, 4.5]  # the median is 1.4; the ratio of the medians would be 4.5
    ms = [ratio * single for ratio, single in zip(ratios, single_ms, strict=True)]
    assert RATIOS_MAX["read"] < 1.4 < RATIOS_MAX["write"]
    write = Case("write", "the leader", False)
    read = Case("read", "the leader", False)
    assert time_line(write, ASGI, ms, single_ms).measured.startswith("1.4 times (1.4-4.5, n=3)")
    assert time_line(write, ASGI, ms, single_ms).met is True
    assert time_line(read, ASGI, ms, single_ms).met is False
    assert time_line(write, WSGI, ms, single_ms).met is None


@pytest.mark.soak
def test_a_quick_run_has_every_time_and_every_size(tmp_path: Path) -> None:
    lines = measure(True, tmp_path).lines
    assert sum("worker_ms" in line.data for line in lines) == 2 * len(CASES)
    assert sum("pss_mb" in line.data for line in lines) == 7
