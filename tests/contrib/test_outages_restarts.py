"""Which failures of the members let a message wait, because a restart may explain them."""

from types import SimpleNamespace

import pytest

from rafthttp import TimedOutError
from rafthttp.client.order import LOCAL, NoMemberError
from rafthttp.contrib.outages import _may_be_restart, _probe


@pytest.mark.parametrize(
    ("own_address", "running", "expected"),
    [("a", ["c"], True), ("a", [LOCAL], False), (None, ["c"], False), (None, [], True)],
)
def test_a_restart_needs_the_own_member_or_all_to_be_gone(own_address, running, expected):
    sender = SimpleNamespace(has_sole_member=False, local=SimpleNamespace(address=own_address))
    errors = dict.fromkeys([LOCAL, "a", "b", "c"], NoMemberError("refused"))
    errors.update(dict.fromkeys(running, TimedOutError("no leader")))
    assert _may_be_restart(sender, errors) is expected


@pytest.mark.parametrize("error_by_http", [None, NoMemberError("refused")])
async def test_a_member_whose_local_socket_refuses_is_asked_at_its_address(error_by_http):
    errors = {LOCAL: NoMemberError("it has too many connections"), "a": error_by_http}
    asked = []

    async def try_member(address, *_):
        asked.append(address)
        return errors[address]

    def list_members():
        return ["a", LOCAL] if asked else [LOCAL]

    sender = SimpleNamespace(try_member=try_member, list_members=list_members)
    assert await _probe(sender) == (errors if error_by_http else None)
    assert asked == [LOCAL, "a"]
