"""A change of a claim whose answer is gone has an unknown outcome."""

from types import SimpleNamespace

import pytest

from rafthttp import CommandError, Outcome, RaftError, TimedOutError
from rafthttp.features.locks.claims import Asking
from rafthttp.features.locks.member_claims import MemberClaims


def failing(error):
    async def fail(*args, **kwargs):
        raise error

    return MemberClaims(SimpleNamespace(call_within=fail, read_index=fail), "n1")


async def test_an_answer_that_was_not_kept_is_no_refusal():
    claims = failing(CommandError("the answer was not kept"))
    with pytest.raises(RaftError, match="not kept") as raised:
        await claims.renew_fences([1], 1.0)
    answer = await claims._change(Asking("lock", "request", 10.0), 1.0, has_room=True)
    assert raised.value.outcome is answer.outcome is Outcome.UNKNOWN


async def test_a_member_that_may_be_behind_names_no_holder():
    assert await failing(TimedOutError("no leader")).queue("lock", 1, is_current=True) is None
