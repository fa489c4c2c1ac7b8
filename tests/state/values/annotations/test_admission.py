"""A new alternative deep in a type is refused until all members know it."""

from pathlib import PurePosixPath

import pytest

from harness.state.typed_members import Members
from rafthttp import StateMachine, VersionError, command


def release(number, annotation):
    class Keeper(StateMachine):
        version = number
        oldest = 1

        @command
        def echo(self, value: annotation) -> str:
            return repr(value)

    return Keeper


@pytest.mark.parametrize(
    ("old", "new", "known", "unknown"),
    [
        (tuple[int, int], tuple[int, int | str], (1, 2), (1, "a")),
        (dict[str, int], dict[str, int | None], {"a": 1}, {"a": None}),
        (dict[str, int], dict[str | int, int], {"a": 1}, {1: 1}),
        (PurePosixPath, PurePosixPath | int, PurePosixPath("a"), 1),
    ],
)
def test_only_values_of_the_active_type_are_admitted(old, new, known, unknown):
    later = release(2, new)
    members = Members(release(1, old), later)
    caller = members.members[1]
    assert members.call_on(caller, later.echo, known) == repr(known)
    with pytest.raises(VersionError):
        members.call_on(caller, later.echo, unknown)
    assert len(members.log) == 2
