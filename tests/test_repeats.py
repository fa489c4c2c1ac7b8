"""With the project's settings, pytest repeats a test marked `timing`, and no other test."""

import os
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]

SAMPLE = """
import pytest

@pytest.fixture
def is_first(request):
    with open("attempts", "a+") as attempts:
        print(request.node.name, file=attempts)
        attempts.seek(0)
        return attempts.read().split().count(request.node.name) == 1

def test_unmarked(is_first):
    assert not is_first

@pytest.mark.timing
async def test_late_once(is_first):
    assert not is_first

@pytest.mark.timing
async def test_always_late(is_first):
    assert False

@pytest.mark.timing
def test_crashes_once(is_first):
    if is_first:
        raise KeyError("AssertionError in a log")
"""


def run_pytest(directory, source, *options):
    shutil.copy(ROOT / "pyproject.toml", directory)
    shutil.copy(ROOT / "tests" / "conftest.py", directory)
    (directory / "test_sample.py").write_text(source)
    return subprocess.run(
        [sys.executable, "-m", "pytest", "test_sample.py", *options],
        cwd=directory,
        env={name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")},
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.mark.parametrize("workers", ["0", pytest.param("1", marks=pytest.mark.slow)])
def test_only_a_failed_assertion_of_a_timing_test_is_repeated_and_the_log_names_it(
    tmp_path, workers
):
    done = run_pytest(tmp_path, SAMPLE, "-n", workers)

    def reported(word):
        lines = [line.split() for line in done.stdout.splitlines() if line.startswith(f"{word} ")]
        return {line[1].removeprefix("test_sample.py::") for line in lines}

    assert Counter((tmp_path / "attempts").read_text().split()) == {
        "test_unmarked": 1,
        "test_late_once": 2,
        "test_always_late": 4,
        "test_crashes_once": 1,
    }
    assert reported("RERUN") == {"test_late_once", "test_always_late"}
    assert reported("FAILED") == {"test_unmarked", "test_always_late", "test_crashes_once"}
    assert done.returncode == pytest.ExitCode.TESTS_FAILED


def test_a_test_that_requests_its_own_repetition_is_refused(tmp_path):
    done = run_pytest(tmp_path, "import pytest\n@pytest.mark.flaky\ndef test_lucky(): pass")
    assert done.returncode == pytest.ExitCode.USAGE_ERROR
    assert "test_sample.py::test_lucky is marked `flaky`" in done.stderr


@pytest.mark.slow
def test_after_the_deadline_some_slow_tests_still_run_and_the_others_are_named(
    tmp_path, monkeypatch
):
    for folder in ("harness", "proxy"):
        (tmp_path / "tests" / folder).mkdir(parents=True)
        text = "import pytest\n@pytest.mark.slow\ndef test_it(): assert False"
        (tmp_path / "tests" / folder / "test_one.py").write_text(text)
    monkeypatch.setenv("RAFTHTTP_BEGIN_UNTIL", "1")
    monkeypatch.setenv("RAFTHTTP_SKIP_NOTHING", "1")
    done = run_pytest(tmp_path, "", "tests")
    assert "NOT RUN tests/proxy/test_one.py::test_it" in done.stdout
    assert "FAILED tests/harness/test_one.py::test_it" in done.stdout
    assert "1 failed, 1 skipped" in done.stdout
