"""An activation with a trial counts only at the log index for which the leader has written it."""

from decimal import Decimal

from harness.state.marked_shops import FirstShop, MarkedShop
from harness.state.typed_members import Members
from rafthttp.state.encoding.schema import PassedTrial


def test_a_command_between_the_trial_and_the_activation_voids_it() -> None:
    members = Members(FirstShop, FirstShop)
    members.deploy(MarkedShop)
    tried_index = len(members.log)
    activation = members.first.fsm.rules.activation(PassedTrial(tried_index, 0, tried_index + 1))

    members.call(MarkedShop.place, "ann", 3)
    members.apply(activation)

    assert members.call(MarkedShop.active_version) == 1
    assert type(members.first.state.total) is int
    members.activate()
    assert type(members.first.state.total) is Decimal
