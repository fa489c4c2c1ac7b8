"""A program that is older than its data says so first, also if its version is the same."""

from enum import Enum
from typing import Annotated

import pytest

from harness.state.typed_members import Members
from rafthttp import Removed, Renamed, ReplicaFailedError, StateMachine

OLDER = "this program cannot go on with the state of its cluster: it seems to be older"


def release(fields):
    return type("Shop", (StateMachine,), {"__annotations__": fields})


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ({"a": int}, {"a": int, "b": int}),
        ({"a": int}, {"b": Annotated[int, Renamed("a")]}),
        ({"a": int}, {"a": Annotated[int, Removed(dropped=True)]}),
        ({"a": list[int]}, {"a": list[int | str]}),
        ({"a": list[Enum("Size", "S")]}, {"a": list[Enum("Size", "S M")]}),
    ],
    ids=["addition", "rename", "removal", "union", "enum"],
)
def test_a_late_rollback_is_named(old, new):
    members = Members(release(old))
    members.deploy(release(new))
    members.activate()
    with pytest.raises(ReplicaFailedError, match=f"^{OLDER}"):
        members.deploy(release(old))


@pytest.mark.parametrize("new", [{"b": int}, {"a": str}], ids=["rename", "type"])
def test_a_new_release_without_its_mark_gets_only_the_advice(new):
    with pytest.raises(ReplicaFailedError, match=r"its cluster: Shop\.a "):
        Members(release({"a": int})).deploy(release(new))
