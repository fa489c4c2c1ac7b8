"""`.ci/run` runs one stage or all of them, and hides no failure.

The script runs in a copy, where make, apt-get and Python are programs that only record their call.
"""

import re
import shutil

import pytest

from harness.processes.program import Program
from tools.pythons import ROOT

CALLS = {
    "quick": "make test",
    "verify": "make verify",
    "types": "make test-types",
    "site": "make test-site",
    "oldest": "make test-oldest",
    "pythons": "make test PYTHON=python3.11",
    "slow": "make test-all",
    "compiled": "make test-compiled",
}
_RECORDER = """#!/bin/sh
call="${0##*/} $*"
call="${call% ALSO=*}"
echo "$call" >>calls
case "$call" in
    "$FAILING") exit 1 ;;
    "make test") echo "$OUTPUT" ;;
    "go env GOVERSION") echo go1.26 ;;
    *"tools.pythons optimized") echo python3 ;;
    *tools.pythons*) echo "python$3" ;;
esac
"""


@pytest.fixture
def ci_run(tmp_path):
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    programs = tmp_path / "bin"
    programs.mkdir()
    for name in ("make", "go", "apt-get", "sudo", "python3", "python3.11", "python3.14"):
        (programs / name).write_text(_RECORDER)
        (programs / name).chmod(0o755)
    for name in ("bash", "cat", "dirname", "env", "grep", "id", "mkdir", "nice", "rm", "tee"):
        (programs / name).symlink_to(shutil.which(name))
    calls = tmp_path / "calls"

    def run(*arguments, **variables):
        calls.write_text("")
        done = Program.run(
            [tmp_path / ".ci/run", *arguments],
            env={"PATH": str(programs), **variables},
            capture_output=True,
            text=True,
            start_new_session=True,
        )
        return done, calls.read_text().splitlines()

    return run


def stages_in(calls):
    return [stage for stage, call in CALLS.items() if call in calls]


@pytest.mark.parametrize("stage", CALLS)
def test_one_stage_runs_alone_and_installs_only_what_it_needs(stage, ci_run):
    done, calls = ci_run(stage)
    assert (done.returncode, stages_in(calls)) == (0, [stage])
    needs_chromium = stage in ("slow", "site") and not shutil.which("chromium", path="/usr/sbin")
    assert any("chromium" in call for call in calls) == needs_chromium
    assert ("go env GOVERSION" in calls) == (stage in ("verify", "slow"))
    done, _ = ci_run(stage, FAILING=CALLS[stage])
    assert done.returncode == 1


def test_without_an_argument_all_stages_run(ci_run):
    done, calls = ci_run()
    assert (done.returncode, stages_in(calls)) == (0, list(CALLS))


@pytest.mark.parametrize(
    ("fault", "failed"),
    [
        ({"FAILING": "make verify"}, "verify"),
        ({"FAILING": "make compiled"}, "rest of the builds"),
        ({"OUTPUT": "Exception ignored in a thread"}, "quick"),
    ],
)
def test_a_failure_is_listed_and_the_later_stages_still_run(fault, failed, ci_run):
    done, calls = ci_run(**fault)
    assert (done.returncode, stages_in(calls)) == (1, list(CALLS))
    assert re.findall(r"^FAILED.* s  (.+)", done.stdout, re.MULTILINE) == [failed]


@pytest.mark.parametrize("arguments", [["fast"], [""], ["quick", "slow"]])
def test_an_unknown_stage_installs_nothing_and_lists_the_stages(arguments, ci_run):
    done, calls = ci_run(*arguments)
    assert (done.returncode, calls) == (2, [])
    assert f"The stages are: {' '.join(CALLS)}." in done.stderr


def test_the_workflow_has_a_job_for_each_stage():
    script = (ROOT / ".ci/run").read_text("utf-8")
    (stages,) = re.findall(r"^stages=\((.+)\)", script, re.MULTILINE)
    assert re.findall(r"^stage_(\w+)\(\)", script, re.MULTILINE) == stages.split()
    workflow = (ROOT / ".github/workflows/ci.yml").read_text("utf-8")
    assert f"stage: [{', '.join(stages.split())}]" in workflow
    assert "run: bash .ci/run ${{ matrix.stage }}" in workflow
