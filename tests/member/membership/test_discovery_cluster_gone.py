"""Which answers of the listed servers show a joiner that its cluster is gone."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from rafthttp.member.membership.discovery import is_cluster_gone
from rafthttp.member.membership.formation import CommittedMembers, Introduction, Stage
from rafthttp.raft.errors import PeerUnreachableError

FOLLOWER = Introduction("n1", "n1:1", "0" * 32, Stage.MEMBER, ("n1:1",))
INTRODUCTIONS = {
    "follower": FOLLOWER.pack(),
    "leader": replace(FOLLOWER, committed=CommittedMembers(1, ("n1",))).pack(),
    "joiner": replace(FOLLOWER, awaits_log=True).pack(),
    "empty": replace(FOLLOWER, stage=Stage.EMPTY).pack(),
    "go": b"",
}


async def introduce(address, _timeout):
    """Answer as the kind of server that the address names."""
    if address in INTRODUCTIONS:
        return INTRODUCTIONS[address]
    error = PeerUnreachableError(f"no answer from {address}")
    error.is_of_other_cluster = address == "stranger"
    raise error


@pytest.mark.parametrize(
    ("servers", "is_gone"),
    [
        ("silent silent", False),
        ("empty silent", False),
        ("empty follower", False),
        ("empty go", False),
        ("stranger leader", False),
        ("stranger follower", False),
        ("stranger go", False),
        ("stranger silent", True),
        ("stranger joiner", True),
        ("empty joiner", True),
    ],
)
async def test_a_cluster_is_gone_if_none_of_it_answers_and_others_run_in_its_place(
    servers, is_gone
):
    layer = SimpleNamespace(introduce=introduce)
    assert await is_cluster_gone(layer, servers.split()) is is_gone
