"""`.ci/run` runs the gate or one part, and hides no failure.

The script runs in a copy, where make, apt-get, Go and Python only record their calls.
"""

import re
import shutil

import pytest

from harness.processes.program import Program
from tools.pythons import ROOT

GATE = [f"make {name}" for name in ("test", "verify", "test-cheap", "test-journeys")]
_RECORDER = """#!/bin/sh
call="${0##*/} $*"
echo "$call" >>calls
case "$call" in
    "$FAILING") exit 1 ;;
    "$NOISY") echo "Exception ignored in a thread" ;;
    "go env GOVERSION") echo go1.27.5 ;;
esac
"""


@pytest.fixture
def ci_run(tmp_path):
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    programs = tmp_path / "bin"
    programs.mkdir()
    for name in ("make", "go", "apt-get", "sudo", "python"):
        (programs / name).write_text(_RECORDER)
        (programs / name).chmod(0o755)
    for name in ("bash", "dirname", "env", "grep", "id", "mkdir", "tee"):
        (programs / name).symlink_to(shutil.which(name))
    (tmp_path / ".venv").symlink_to(tmp_path)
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
    return [call for call in calls if call in GATE]


def test_without_an_argument_the_gate_runs_after_its_installation(ci_run):
    done, calls = ci_run()
    assert (done.returncode, calls[-len(GATE) :]) == (0, GATE)
    assert any("apt-get install" in call and " chromium" in call for call in calls)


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
    ("fault", "stage"),
    [("FAILING", "make test"), ("FAILING", "make verify"), ("NOISY", "make test-cheap")],
)
def test_a_failure_is_listed_and_the_later_stages_still_run(fault, stage, ci_run):
    done, calls = ci_run(**{fault: stage})
    assert (done.returncode, stages_in(calls)) == (1, GATE)
    assert re.findall(r"^FAILED.* s  (.+)", done.stdout, re.MULTILINE) == [stage]


@pytest.mark.parametrize("arguments", [["fast"], [""], ["quick", "slow"], ["wide"]])
def test_unknown_arguments_install_nothing(arguments, ci_run):
    done, calls = ci_run(*arguments)
    assert (done.returncode, calls) == (2, [])
    assert done.stderr.startswith("usage:")


def test_the_workflow_runs_the_gate():
    workflows = ROOT / ".github/workflows"
    job = "  gate:\n    uses: ./.github/workflows/check.yml\n\n"
    assert job in (workflows / "ci.yml").read_text("utf-8")
    assert "bash .ci/run ${{ inputs.arguments }}" in (workflows / "check.yml").read_text("utf-8")
