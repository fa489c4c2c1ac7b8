"""The log and the snapshots of a first release's program with `sessions=True` open whole."""

from pathlib import Path

import pytest

from harness.releases import FIRST, ROOT, Library, build


@pytest.mark.slow
@pytest.mark.parametrize("steps", [("write",), ("write", "snapshot")], ids=["log", "snapshot"])
def test_every_acknowledged_request_is_applied_once(tmp_path, steps):
    def run(library, *arguments):
        environment = library.environment(tmp_path, Path(__file__).parent)
        return library.run(environment, "first_sessions_program", tmp_path / "data", *arguments)

    assert run(build(FIRST), *steps) == "plain 2 1\n"
    assert run(Library("today", ROOT / "src"), "write") == "plain 2 1 plain 2 1\n"
