"""`your-process.md` and `footprint.md` list all changes to a process that a comparison finds."""

import json
import os
import re
import sys
from pathlib import Path

import pytest

from harness.processes import footprint
from harness.processes.program import Program
from harness.waiting import TIMEOUT_SECONDS

pytestmark = pytest.mark.wide

DOCS = Path(__file__).parents[2] / "docs"
PAGE = "\n".join(
    (DOCS / page).read_text("utf-8")
    for page in ("processes/your-process.md", "internals/footprint.md")
)

OF_A_RUNNING_NODE = {"gc.callbacks", "threading.Thread"}


def names_in(text):
    return set(re.findall(r"`(.+?)`", text))


def names_under(heading):
    return names_in(PAGE.split(f"# {heading}\n")[1].split("\n#")[0])


@pytest.fixture(scope="module")
def changes(tmp_path_factory):
    """By step, what differs from the time before the import of the package."""
    directory = tmp_path_factory.mktemp("footprint")
    ended = Program.run(
        [sys.executable, "-P", footprint.__file__],
        cwd=directory,
        env=os.environ | {"XDG_STATE_HOME": str(directory)},
        capture_output=True,
        text=True,
        timeout=TIMEOUT_SECONDS,
    )
    assert ended.returncode == 0, ended.stderr
    return {step: set(names) for step, names in json.loads(ended.stdout).items()}


def test_the_page_names_each_change(changes):
    assert changes["node"] >= OF_A_RUNNING_NODE
    assert set().union(*changes.values()) - names_in(PAGE) == set()


def test_the_import_changes_nothing(changes):
    assert changes["import"] == set()


def test_pydantic_is_patched_only_while_a_mark_is_pending_in_earlier_data(changes):
    listed = {
        name for name in names_under("While earlier data have a pending `Was`") if "." in name
    }
    assert changes["earlier pending mark"] - changes["earlier active mark"] == listed
    assert not listed & (changes["node"] | changes["pending mark"] | changes["stopped"])


def test_the_page_says_which_changes_stay(changes):
    staying = names_under("What stays until the process ends")
    assert changes["stopped"] - staying == set()
    # The node of the adapters in memory runs until the process ends.
    assert changes["adapters"] - staying == OF_A_RUNNING_NODE
