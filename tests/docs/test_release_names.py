"""The page of formats has the commits of the releases. Every other page uses their numbers."""

import re

import pytest

from harness.processes.program import Program
from harness.releases.library import PREVIOUS, PREVIOUS_NUMBER, ROOT

FORMATS_PAGE = "docs/reference/formats.md"


def read(page):
    return (ROOT / page).read_text("utf-8")


def test_the_security_policy_names_no_version_that_could_become_outdated():
    assert re.findall(r"\d+\.\d+", read("SECURITY.md")) == []


@pytest.mark.slow
def test_the_previous_release_has_the_date_of_its_commit():
    command = ["git", "log", "-1", "--format=%cs", PREVIOUS]
    date = Program.check_output(command, cwd=ROOT, text=True).strip()
    assert f"\n## {PREVIOUS_NUMBER} ({date})\n" in read("CHANGELOG.md")
