"""The page of formats has the commits of the releases. Every other page uses their numbers."""

import re

import pytest

from harness.archives.packing import DATA
from harness.processes.program import Program
from harness.releases.library import PREVIOUS, PREVIOUS_NUMBER, ROOT
from rafthttp.features.cluster_state import ClusterState
from rafthttp.state.builtin.versions import OLDEST_SERVED
from rafthttp.version import VERSION

FORMATS_PAGE = "docs/reference/formats.md"
UPGRADE = "docs/upgrade.md"
NUMBER = VERSION.removesuffix(".0")


def read(page):
    return (ROOT / page).read_text("utf-8")


def list_releases():
    """Return the commit and the version of `ClusterState` in each row of the formats."""
    rows = re.findall(r"(?m)^\| (\d\S+) \| (?:`(\w+)` )?\| \d+ \| (\d*) ?\|", read(FORMATS_PAGE))
    return {number: (commit, version) for number, commit, version in rows}


def test_the_page_of_formats_has_each_release_with_archives_and_this_version():
    releases = list_releases()
    assert set(releases) == {NUMBER, *(folder.name for folder in DATA.iterdir())}
    assert releases[PREVIOUS_NUMBER] == (PREVIOUS[:8], str(OLDEST_SERVED))
    assert releases[NUMBER][1] == str(ClusterState.version)


@pytest.mark.slow
def test_no_other_page_of_the_manual_names_the_commit_of_a_release():
    patterns = [f"-e{commit[:7]}" for commit, _ in list_releases().values() if commit]
    places = ["README.md", "docs", "deploy", "examples", "src"]
    command = ["git", "grep", "--untracked", "--files-with-matches", *patterns, "--", *places]
    assert Program.check_output(command, cwd=ROOT, text=True).split() == [FORMATS_PAGE]


def test_the_changelog_has_this_version_and_the_previous_one():
    text = read("CHANGELOG.md")
    this_version = VERSION if " (unreleased)\n" in text else NUMBER
    assert re.findall(r"(?m)^## (\S+)", text) == [this_version, PREVIOUS_NUMBER]


def test_each_version_has_a_summary_and_then_what_to_do_before_an_upgrade():
    after_summaries = re.findall(r"(?m)^## .*\n\n(?:[^#\n].*\n)+\n(.*)", read("CHANGELOG.md"))
    assert after_summaries == ["### Before you upgrade"] * 2


def test_the_upgrade_page_leads_from_the_previous_release_to_this_one():
    text = read(UPGRADE)
    shown = re.findall(r"`rafthttp status` shows version (\S+)", text)
    assert shown == [f"{PREVIOUS_NUMBER}.0", VERSION]
    versions = re.findall(r"[Vv]ersion (\d+) of `?ClusterState", text)
    assert set(map(int, versions)) == {OLDEST_SERVED, ClusterState.version}


def test_the_security_policy_names_no_version_that_could_become_outdated():
    assert re.findall(r"\d+\.\d+", read("SECURITY.md")) == []


@pytest.mark.slow
def test_the_previous_release_has_the_date_of_its_commit():
    command = ["git", "log", "-1", "--format=%cs", PREVIOUS]
    date = Program.check_output(command, cwd=ROOT, text=True).strip()
    assert f"\n## {PREVIOUS_NUMBER} ({date})\n" in read("CHANGELOG.md")
