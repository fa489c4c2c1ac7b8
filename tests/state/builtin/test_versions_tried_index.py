"""An activation with a trial counts only at its log index, and only for a program that fits."""

from decimal import Decimal

import pytest

from harness.state.marked_shops import FirstShop, MarkedShop
from harness.state.typed_members import Members
from rafthttp.features.cluster_state import ClusterState
from rafthttp.raft.errors import ReplicaFailedError
from rafthttp.state.encoding.schema import PassedTrial


@pytest.mark.slow
def test_a_command_between_the_trial_and_the_activation_voids_it() -> None:
    members = Members(FirstShop, FirstShop)
    members.deploy(MarkedShop)
    tried_index = len(members.log)
    activation = members.first.fsm.rules.activation(PassedTrial(tried_index, 0, tried_index + 1))

    members.call(ClusterState.begin_drain)
    members.apply(activation)

    assert members.first.fsm.rules.of[""].version == 1
    assert type(members.first.state.total) is int
    members.activate()
    assert type(members.first.state.total) is Decimal


def test_the_earlier_release_stops_at_the_activation_instead_of_skipping_its_migration() -> None:
    members = Members(FirstShop)
    members.call(FirstShop.add, "ann", 3)
    earlier = members.first
    members.deploy(MarkedShop)
    members.activate()

    with pytest.raises(ReplicaFailedError, match=r"version 2 of FirstShop is active.*log index 3"):
        earlier.fsm.apply(members.log[-1])
