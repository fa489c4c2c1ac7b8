"""Find the code blocks and tables of a page, and compare its sample output with real output."""

from __future__ import annotations

import re
from pathlib import Path
from textwrap import dedent
from typing import Final

ROOT: Final = Path(__file__).parents[2]
_FENCE: Final = re.compile(r"^ *```(\w*)[^\n]*\n(.*?)^ *```", re.DOTALL | re.MULTILINE)


def blocks(page: str, language: str | None = None) -> list[str]:
    """Return the code blocks of a page: all of them, or those in one language.

    Args:
        page: its path from the root of the repository.
        language: as the page names it after the opening fence.
    """
    found = _FENCE.findall((ROOT / page).read_text("utf-8"))
    return [dedent(code) for named, code in found if language in (None, named)]


def block(page: str, text: str) -> str:
    """Return the first code block of a page that contains `text`."""
    for code in blocks(page):
        if text in code:
            return code
    raise AssertionError(f"no code block of {page} contains {text!r}")


def rows(page: str, heading: str) -> dict[str, list[str]]:
    """Return the table below a heading: for the name in each row's first cell, its other cells."""
    section = (ROOT / page).read_text("utf-8").split(f"\n## {heading}\n")[1].partition("\n## ")[0]
    found = re.findall(r"^\| `(\w+)` \|(.*)\|$", section, re.MULTILINE)
    table = {name: [cell.strip() for cell in cells.split("|")] for name, cells in found}
    assert 0 < len(table) == len(found), f"the table {heading!r} is empty, or has a name twice"
    return table


def assert_shows(sample: str, output: str) -> None:
    """Check that `output` has the lines of `sample`, in that order.

    `…` stands for any text in a line. Digits stand for any number, because times, indexes, ports
    and the id of the leader differ from run to run. So do the widths of columns.
    """
    position = 0
    for line in sample.splitlines():
        parts = re.split(r"(\s*…\s*|\s+|\d+(?:[.,]\d+)*)", line.strip())
        found = re.compile("".join(map(_pattern, parts))).search(output, position)
        assert found, f"the page shows\n{line}\nbut the output is\n{output}"
        position = found.end()


def _pattern(part: str) -> str:
    if "…" in part:
        return ".*?"
    if part.isspace():
        return r"\s+"
    return r"\d+(?:[.,]\d+)*" if part[:1].isdigit() else re.escape(part)
