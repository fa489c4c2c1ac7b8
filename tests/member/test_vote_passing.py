"""When a leader lets a member go on with its stop.

`tests/harness/test_server_simulator_fleet.py` stops whole members.
"""

from types import SimpleNamespace

import pytest

from rafthttp.member.membership.health import ClusterHealth, ServerHealth
from rafthttp.member.vote_passing import _is_settled
from rafthttp.raft.status import LatestConfiguration
from rafthttp.raft.types import Configuration, Server, Suffrage

CHANGE_INDEX = 7


def is_settled(sender, *, commit_index=CHANGE_INDEX, last_contact=0.1):
    """Ask a leader whose configuration has the voter n1 and the nonvoter n2."""
    servers = (Server("n1", "n1:1"), Server("n2", "n2:1", Suffrage.NONVOTER))
    latest = LatestConfiguration(Configuration(servers), CHANGE_INDEX)
    raft = SimpleNamespace(commit_index=commit_index, get_configuration=lambda: latest)
    healths = tuple(ServerHealth(*server, True, last_contact, 0, 1.0, 0.0) for server in servers)
    autopilot = SimpleNamespace(health=lambda: ClusterHealth(True, 0, healths))
    return _is_settled(raft, autopilot, sender)


@pytest.mark.parametrize("sender", ["n1", "n2"])
def test_a_member_waits_until_the_last_change_is_committed(sender):
    assert is_settled(sender)
    assert not is_settled(sender, commit_index=CHANGE_INDEX - 1)


def test_only_a_voter_waits_until_a_new_leader_has_heard_the_nonvoters():
    assert not is_settled("n1", last_contact=None)
    assert is_settled("n2", last_contact=None)
