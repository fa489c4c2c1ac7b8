"""A shell reads each command that a message advises as the message means it."""

import re
from pathlib import Path

import pytest

SOURCE = Path(__file__).parents[1] / "src" / "rafthttp"

PROGRAMS = "rafthttp|chmod|chown|mkdir|mv|cp|rm|ln|ls|export|pip|python|celery|curl|systemctl"
COMMAND = re.compile(rf"`(?:(?:{PROGRAMS}) |RAFTHTTP_\w+=)[^`\n]*`")
QUOTED_FIELD = re.compile(r"\{shlex\.(?:quote|join)\([^{}]*\)\}")
FIELD = re.compile(r"\{|%[sr]")
LINE_BREAK_IN_TEXT = re.compile(r'"\n *f?"')

WITHOUT_NAMES = {"`rafthttp member {flag}`"}
"""The fields of these commands have only words of the source."""


def find_unquoted(source: str) -> list[str]:
    """Return the commands between backticks that have a value which `shlex` has not quoted."""
    commands = COMMAND.findall(LINE_BREAK_IN_TEXT.sub("", source))
    return [command for command in commands if FIELD.search(QUOTED_FIELD.sub("", command))]


@pytest.mark.parametrize(
    ("source", "unquoted"),
    [
        ('f"run `rafthttp remove {name}`"', ["`rafthttp remove {name}`"]),
        ('"run `chmod 600 %s`"', ["`chmod 600 %s`"]),
        ('"run `mv"\n    f" {shlex.quote(old)} {new}`"', ["`mv {shlex.quote(old)} {new}`"]),
        ('f"{name}: run `rafthttp remove {shlex.quote(name)}`"', []),
    ],
)
def test_the_search_finds_a_value_without_quotes(source: str, unquoted: list[str]) -> None:
    assert find_unquoted(source) == unquoted


@pytest.mark.slow
def test_each_value_in_an_advised_command_is_quoted() -> None:
    unquoted = [
        f"{path.relative_to(SOURCE)}: {command}"
        for path in SOURCE.rglob("*.py")
        for command in find_unquoted(path.read_text("utf-8"))
        if command not in WITHOUT_NAMES
    ]
    assert unquoted == [], "write {shlex.quote(value)}"
