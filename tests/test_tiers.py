"""Every test is in a tier, and the hosted workflows run every part.

These tests read the commands that make would run.
"""

import itertools
import os
import re
import shlex
import sys
from collections import Counter
from pathlib import Path

import pytest

from harness.processes.program import Program

ROOT = Path(__file__).parents[1]
TEST_FILES = set(ROOT.glob("tests/**/test_*.py"))
NO_SUBJECTS = {"mutants", "compiled", "site", "systems", "models"}


def dry_run(*arguments):
    return Program.run(
        ["make", "--dry-run", *arguments],
        cwd=ROOT,
        env={"PATH": os.environ["PATH"]},
        capture_output=True,
        text=True,
    )


def parts_of(tier):
    refusal = dry_run(tier, "PART=unknown")
    assert refusal.returncode == 2
    return re.search(r'no part "unknown". The parts are: ([\w -]+)', refusal.stderr)[1].split()


def pytest_arguments(*arguments):
    (line,) = re.findall(r"^\S+ -m pytest (.*)", dry_run(*arguments, "JOBS=").stdout, re.MULTILINE)
    return shlex.split(line)


def files_in(patterns):
    files = set()
    for pattern in patterns:
        paths = list(ROOT.glob(pattern))
        assert paths, f"{pattern} does not exist"
        for path in paths:
            files.update([path] if path.is_file() else path.rglob("test_*.py"))
    return files


def chosen_files(arguments):
    named = [word for word in arguments if word.startswith("tests/")]
    ignored = [word.removeprefix("--ignore=") for word in arguments if word.startswith("--ignore=")]
    return files_in(named or ["tests"]) - files_in(ignored)


def marker_expression(arguments):
    return arguments[arguments.index("-m") + 1]


def check_each_file_is_in_one_part(tier, parts):
    commands = [pytest_arguments(tier, f"PART={part}") for part in parts]
    assert len({marker_expression(arguments) for arguments in commands}) == 1
    counts = Counter(path for arguments in commands for path in chosen_files(arguments))
    wrong = {path: counts[path] for path in TEST_FILES if counts[path] != 1}
    assert not wrong, f"tests/tiers.mk must give each file to one part of `make {tier}`"


@pytest.mark.slow
def test_each_file_is_in_one_wide_part():
    check_each_file_is_in_one_part("wide", set(parts_of("wide")) - NO_SUBJECTS)


@pytest.mark.slow
def test_each_file_is_in_one_part_of_soak():
    parts = [part for part in parts_of("soak") if part.startswith("tests-")]
    check_each_file_is_in_one_part("soak", parts)


def test_the_makefile_names_each_file_of_tests_that_pytest_does_not_find():
    others = set(ROOT.glob("tests/**/*.py")) - TEST_FILES
    hidden = {
        path for path in others if re.search(rb"(?m)^ *(async )?def test_", path.read_bytes())
    }
    makefiles = "".join((ROOT / name).read_text("utf-8") for name in ("Makefile", "tests/tiers.mk"))
    named = re.findall(r"tests/\S+/check_[\w*]+\.py", makefiles)
    assert hidden == files_in(named)


@pytest.mark.slow
def test_any_markers_in_any_folder_choose_exactly_one_tier(tmp_path):
    markers = ("slow", "wide", "gate", "mutant", "soak")
    source = "import pytest\n"
    for count in range(len(markers) + 1):
        for chosen in itertools.combinations(markers, count):
            source += "".join(f"@pytest.mark.{marker}\n" for marker in chosen)
            source += f"def test_{'_'.join(chosen) or 'unmarked'}(): pass\n"
    folders = [path.name for path in ROOT.glob("tests/[a-z]*") if path.is_dir()]
    for folder in folders:
        (tmp_path / "tests" / folder).mkdir(parents=True)
        (tmp_path / "tests" / folder / f"test_{folder}.py").write_text(source)
    (tmp_path / "pytest.ini").write_text("[pytest]\naddopts = -p harness.suite.markers -W ignore")

    selections = {
        "quick": pytest_arguments("test"),
        "gate": pytest_arguments("test-cheap"),
        "wide": ["-m", marker_expression(pytest_arguments("wide-hosts"))],
        "mutants": ["-m", marker_expression(pytest_arguments("wide-mutants"))],
        "soak": ["-m", marker_expression(pytest_arguments("soak-tests-rest"))],
    }
    tiers = {}
    for tier, arguments in selections.items():
        listing = Program.check_output(
            [sys.executable, "-m", "pytest", "--collect-only", "--quiet", *arguments],
            cwd=tmp_path,
            env={"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
            text=True,
        )
        for test in re.findall(r"test_(\w+)\.py::test_(\w+)", listing):
            assert tiers.setdefault(test, tier) == tier, f"{test} is in two tiers"

    assert len(tiers) == len(folders) * 2 ** len(markers), "a test is in no tier"
    assert tiers["raft", "unmarked"] == tiers["raft", "mutant"] == "quick"
    assert tiers["raft", "slow"] == tiers["process", "gate"] == "gate"
    assert tiers["raft", "gate"] == tiers["raft", "wide_gate"] == "gate"
    assert tiers["raft", "wide"] == tiers["process", "unmarked"] == "wide"
    assert tiers["raft", "slow_mutant"] == "mutants"
    assert tiers["process", "gate_soak"] == "soak"


@pytest.mark.parametrize(
    ("tier", "workflows"), [("wide", ["ci.yml", "models.yml"]), ("soak", ["soak.yml"])]
)
def test_a_workflow_has_a_job_for_each_part(tier, workflows):
    text = "".join((ROOT / ".github/workflows" / name).read_text("utf-8") for name in workflows)
    assert re.findall(rf"(?:-|arguments:) {tier} ([\w-]+)\n", text) == parts_of(tier)


def test_each_path_that_starts_the_check_of_the_models_exists():
    text = (ROOT / ".github/workflows/models.yml").read_text("utf-8")
    on_push, on_pull_request = re.findall(r"paths:\n((?: +- .+\n)+)", text)
    assert on_push == on_pull_request
    for pattern in re.findall(r"- (.+)", on_push):
        assert list(ROOT.glob(pattern.removesuffix("/**"))), pattern
