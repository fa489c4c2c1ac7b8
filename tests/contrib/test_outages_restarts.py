"""Which failures of the members let a message wait, because a restart may explain them."""

from types import SimpleNamespace

import pytest

from rafthttp import TimedOutError
from rafthttp.client.order import LOCAL, NoMemberError
from rafthttp.contrib.outages import _may_be_restart


@pytest.mark.parametrize(
    ("own_address", "running", "expected"),
    [("a", ["c"], True), ("a", [LOCAL], False), (None, ["c"], False), (None, [], True)],
)
def test_a_restart_needs_the_own_member_or_all_to_be_gone(own_address, running, expected):
    sender = SimpleNamespace(has_sole_member=False, local=SimpleNamespace(address=own_address))
    errors = dict.fromkeys([LOCAL, "a", "b", "c"], NoMemberError("refused"))
    errors.update(dict.fromkeys(running, TimedOutError("no leader")))
    assert _may_be_restart(sender, errors) is expected
