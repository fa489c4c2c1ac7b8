"""mypy and pyright, both strict, accept users' code and find the mistakes in it.

The code is copied out of the repository, so the checkers see the installed package and none of the
project's settings.
"""

import json
import shutil
import sys
from pathlib import Path

import pytest

from harness.processes.program import Program

# The gate keeps them, although each reads the whole package.
pytestmark = [pytest.mark.gate, pytest.mark.timeout(900)]

SAMPLE = Path(__file__).with_name("sample.py")
EXAMPLES = Path(__file__).parents[2] / "examples"
DJANGO_PROJECT = EXAMPLES / "django_project"
CHAT_SITE = EXAMPLES / "chat_site"  # not checked: Channels has no types


def run(directory, *module):
    done = Program.run(
        [sys.executable, "-m", *module], cwd=directory, capture_output=True, text=True, check=False
    )
    assert done.returncode in (0, 1), done.stdout + done.stderr
    assert done.stdout, done.stderr
    return done.stdout


def mypy(directory):
    output = run(directory, "mypy", "--strict", "--config-file=", "--output=json", ".")
    found = [json.loads(line) for line in output.splitlines() if line]
    return {(one["file"], one["line"]): one["message"] for one in found}


def pyright(directory):
    (directory / "pyrightconfig.json").write_text('{"typeCheckingMode": "strict"}')
    output = run(directory, "pyright", "--outputjson", "--pythonpath", sys.executable)
    return {
        (Path(one["file"]).name, one["range"]["start"]["line"] + 1): one["message"]
        for one in json.loads(output)["generalDiagnostics"]
    }


@pytest.mark.parametrize("checker", [mypy, pyright])
def test_the_checker_reports_each_mistake_of_the_sample_and_nothing_else(checker, tmp_path):
    sites = {DJANGO_PROJECT, CHAT_SITE}
    examples = [path for path in EXAMPLES.rglob("*.py") if sites.isdisjoint(path.parents)]
    assert len({path.name for path in examples}) == len(examples) > 0
    for path in (SAMPLE, *examples):
        shutil.copy(path, tmp_path)
    lines = enumerate(SAMPLE.read_text().splitlines(), 1)
    mistakes = {(SAMPLE.name, number) for number, line in lines if "  # mistake: " in line}
    reported = checker(tmp_path)
    assert {place: text for place, text in reported.items() if place not in mistakes} == {}
    assert reported.keys() == mistakes != set()


@pytest.mark.parametrize("checker", [mypy, pyright])
def test_the_checker_accepts_the_django_project(checker, tmp_path):
    generated = shutil.ignore_patterns("migrations", "settings.py")
    shutil.copytree(DJANGO_PROJECT, tmp_path, ignore=generated, dirs_exist_ok=True)
    assert checker(tmp_path) == {}
