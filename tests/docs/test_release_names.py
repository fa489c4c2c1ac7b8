"""Two tables have the commits of the releases. Every other page uses their numbers."""

import re
import tomllib

import pytest

from harness.pages import Terminal, block
from harness.processes.program import Program
from harness.releases.library import FORMATS, NUMBERS, ROOT, STATE_VERSIONS, Library, build, name_of

UPGRADE = "docs/how-to/operating/upgrade.md"
EARLY_UPGRADE = "docs/how-to/operating/upgrade-early-releases.md"
FORMATS_PAGE = "docs/reference/formats.md"
VERSION = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["version"]


def test_the_page_of_formats_has_the_commit_and_the_formats_of_each_release():
    text = (ROOT / FORMATS_PAGE).read_text("utf-8")
    rows = re.findall(r"(?m)^\| (\S+) \| `(\w{7})\w*` \| (\d+) \| (\d*) ?\|", text)
    assert rows == [
        (number, commit[:7], str(FORMATS.get(number, 0)), str(STATE_VERSIONS.get(number, "")))
        for commit, number in NUMBERS.items()
    ]


@pytest.mark.slow
@pytest.mark.varying
def test_elsewhere_only_the_table_of_releases_names_their_commits():
    patterns = [f"-e{commit[:7]}" for commit in NUMBERS]
    places = ["*.md", "mkdocs.yml", "docs", "deploy", "examples", "src", f":!{FORMATS_PAGE}"]
    command = ["git", "grep", "--untracked", "--no-line-number", *patterns, "--", *places]
    lines = Program.check_output(command, cwd=ROOT, text=True).splitlines()
    assert len(lines) == len(NUMBERS), lines
    for line, (commit, number) in zip(lines, NUMBERS.items(), strict=True):
        assert re.match(rf"{UPGRADE}:\| \[{re.escape(number)}\]\S+ \| `{commit[:7]}\w*` \|", line)


def test_the_changelog_has_a_section_for_each_release_and_for_this_version():
    text = (ROOT / "CHANGELOG.md").read_text("utf-8")
    this_version = VERSION if " (unreleased)\n" in text else VERSION.removesuffix(".0")
    assert re.findall(r"(?m)^## (\S+)", text) == [this_version, *reversed(NUMBERS.values())]


def test_each_version_but_the_first_has_a_summary_and_then_what_to_do_before_an_upgrade():
    text = (ROOT / "CHANGELOG.md").read_text("utf-8")
    after_summaries = re.findall(r"(?m)^## .*\n\n(?:[^#\n].*\n)+\n(.*)", text)
    assert after_summaries == ["### Before you upgrade"] * len(NUMBERS)


@pytest.mark.slow
def test_each_release_has_the_date_of_its_commit():
    text = (ROOT / "CHANGELOG.md").read_text("utf-8")
    for commit, number in NUMBERS.items():
        command = ["git", "log", "-1", "--format=%cs", commit]
        date = Program.check_output(command, cwd=ROOT, text=True).strip()
        assert f"\n## {number} ({date})\n" in text


def test_the_upgrade_pages_have_a_section_for_each_release():
    numbers = list(reversed(NUMBERS.values()))
    text = "".join((ROOT / page).read_text("utf-8") for page in (UPGRADE, EARLY_UPGRADE))
    assert re.findall(r"(?m)^## From (\S+)", text) == numbers


def test_the_security_policy_names_no_version_that_could_become_outdated():
    assert re.findall(r"\d+\.\d+", (ROOT / "SECURITY.md").read_text("utf-8")) == []


@pytest.mark.slow
@pytest.mark.parametrize("commit", [*NUMBERS, None], ids=lambda one: name_of(one or "today"))
def test_one_line_tells_which_release_is_installed(commit, tmp_path):
    library = build(commit) if commit else Library(VERSION.removesuffix(".0"), ROOT / "src")
    command, _ = block(UPGRADE, "$ python -c").splitlines()
    with Terminal(tmp_path) as terminal:
        terminal.environment["PYTHONPATH"] = str(library.source)
        assert terminal.run(command) == f"{library.name}\n"
