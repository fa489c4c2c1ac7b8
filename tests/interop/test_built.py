"""Report that the tests with real hashicorp/raft members cannot run without the Go program."""

import pytest

from harness.go_members.member import missing_go


@pytest.mark.gate
def test_the_go_program_is_built() -> None:
    reason = missing_go()
    if reason is not None:
        pytest.skip(f"NOT TESTED AGAINST REAL hashicorp/raft: {reason}")
