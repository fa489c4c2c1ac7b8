"""`.ci/run` runs the gate, one stage or one part, and hides no failure.

The script runs in a copy, where make, apt-get and Python are programs that only record their call.
"""

import re
import shutil

import pytest

from harness.processes.program import Program
from tools.pythons import ROOT

GATE = {
    "quick": "make test",
    "verify": "make verify",
    "types": "make test-types",
    "cheap": "make test-cheap",
    "journeys": "make test-journeys",
    "state": "make test PYTHON=python3.15",
}
CALLS = GATE | {
    "site": "make test-site",
    "oldest": "make wide-oldest",
    "pythons": "make wide-pythons",
    "slow": "make test-all",
    "compiled": "make wide-compiled",
}
WITH_CLUSTERS = ("cheap", "journeys", "slow")
_RECORDER = """#!/bin/sh
call="${0##*/} $*"
call="${call% TESTS=*}"
echo "$call" >>calls
case "$call" in
    "$FAILING") exit 1 ;;
    "$NOISY") echo "Exception ignored in a thread" ;;
    *wide-parts) echo "the wide parts" ;;
    "go env GOVERSION") echo go1.27.5 ;;
    *"tools.pythons optimized") echo python3 ;;
    *tools.pythons*) echo "python$3" ;;
esac
"""


@pytest.fixture
def ci_run(tmp_path):
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    programs = tmp_path / "bin"
    programs.mkdir()
    for name in ("make", "go", "apt-get", "sudo", "python3", "python3.11", "python3.15"):
        (programs / name).write_text(_RECORDER)
        (programs / name).chmod(0o755)
    for name in ("bash", "dirname", "env", "grep", "id", "mkdir", "rm", "sort", "tee"):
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


@pytest.mark.slow
@pytest.mark.parametrize("stage", CALLS)
def test_one_stage_runs_alone_and_installs_only_what_it_needs(stage, ci_run):
    done, calls = ci_run(stage)
    assert (done.returncode, stages_in(calls)) == (0, [stage])
    uses_chromium = stage in (*WITH_CLUSTERS, "site")
    needs_chromium = uses_chromium and not shutil.which("chromium", path="/usr/sbin")
    assert any("chromium" in call for call in calls) == needs_chromium
    assert ("go env GOVERSION" in calls) == (stage in ("verify", *WITH_CLUSTERS))
    done, _ = ci_run(stage, FAILING=CALLS[stage])
    assert done.returncode == 1


def test_without_an_argument_the_gate_runs_and_ends_with_the_wide_parts(ci_run):
    done, calls = ci_run()
    assert (done.returncode, stages_in(calls)) == (0, list(GATE))
    assert done.stdout.endswith("\nthe wide parts\n")


@pytest.mark.parametrize("tier", ["wide", "soak"])
def test_a_part_runs_alone_after_its_installation(tier, ci_run):
    done, calls = ci_run(tier, "site")
    assert (done.returncode, stages_in(calls), calls[-1]) == (0, [], f"make {tier} PART=site")
    assert "go env GOVERSION" in calls
    done, _ = ci_run(tier, "site", FAILING=calls[-1])
    assert done.returncode == 1


@pytest.mark.parametrize("part", ["models", "site"])
def test_only_the_models_need_spin(part, ci_run):
    _, calls = ci_run("wide", part)
    assert any("apt-get" in call and " spin" in call for call in calls) == (part == "models")


@pytest.mark.parametrize(
    ("fault", "failed"),
    [
        ({"FAILING": "make verify"}, "verify"),
        ({"FAILING": "make --silent --jobs 2 wide-parts"}, "count of the wide tests"),
        ({"NOISY": "make test"}, "quick"),
        ({"NOISY": "make test-cheap"}, "cheap"),
    ],
)
def test_a_failure_is_listed_and_the_later_stages_still_run(fault, failed, ci_run):
    done, calls = ci_run(**fault)
    assert (done.returncode, stages_in(calls)) == (1, list(GATE))
    assert re.findall(r"^FAILED.* s  (.+)", done.stdout, re.MULTILINE) == [failed]


@pytest.mark.parametrize("arguments", [["fast"], [""], ["quick", "slow"], ["wide"]])
def test_an_unknown_stage_installs_nothing_and_lists_the_stages(arguments, ci_run):
    done, calls = ci_run(*arguments)
    assert (done.returncode, calls) == (2, [])
    assert f"The stages are: {' '.join(CALLS)}." in done.stderr


def test_the_workflow_runs_the_gate():
    workflows = ROOT / ".github/workflows"
    job = "  gate:\n    uses: ./.github/workflows/check.yml\n\n"
    assert job in (workflows / "ci.yml").read_text("utf-8")
    assert "bash .ci/run ${{ inputs.arguments }}" in (workflows / "check.yml").read_text("utf-8")
