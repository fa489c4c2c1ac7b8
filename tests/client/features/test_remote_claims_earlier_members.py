"""Claims at members that know no request for several claims, or that fail."""

from types import SimpleNamespace

import pytest

from rafthttp.client.attempts import UnknownRequestError
from rafthttp.client.features.remote_claims import RemoteClaims
from rafthttp.features.locks import requests as messages
from rafthttp.features.locks.claims import Asking, ClaimPosition
from rafthttp.raft.errors import Outcome, OverloadedError, TimedOutError


class ScriptedSender:
    """Answers a request with the function for its kind, and knows no other kind."""

    timeout = 60.0

    def __init__(self, answers):
        self.answers, self.kinds = answers, []

    async def send(self, request, *_, **__):
        self.kinds.append(type(request))
        if type(request) not in self.answers:
            raise UnknownRequestError("unknown", outcome=Outcome.DEFINITE)
        return self.answers[type(request)](request)


def leases(*fences):
    return [
        SimpleNamespace(
            name=str(fence), request="r", fence=fence, ttl=60.0, is_first=False, is_removed=False
        )
        for fence in fences
    ]


def time_out(_):
    raise TimedOutError("silent", outcome=Outcome.DEFINITE)


async def test_several_claims_are_renewed_in_one_request():
    sender = ScriptedSender({messages.RenewAll: lambda _: []})
    assert await RemoteClaims(sender).renew(leases(1, 2), 60) == []
    assert sender.kinds == [messages.RenewAll]


async def test_an_earlier_member_renews_them_one_by_one_and_is_remembered(monkeypatch):
    monkeypatch.setattr("rafthttp.client.features.remote_claims.read_clock", lambda: 0.0)
    sender = ScriptedSender({messages.Renew: lambda request: request.fence != 2})
    claims = RemoteClaims(sender)
    assert await claims.renew(leases(1, 2, 3), 60) == [1, 3]
    assert await claims.renew(leases(1, 3), 60) == [1, 3]
    assert sender.kinds == [messages.RenewAll] + 5 * [messages.Renew]


async def test_a_renewal_that_fails_does_not_count_as_done():
    with pytest.raises(TimedOutError):
        await RemoteClaims(ScriptedSender({messages.Renew: time_out})).renew(leases(1), 60)


async def test_the_holder_is_unknown_if_no_member_answers():
    claims = RemoteClaims(ScriptedSender({messages.Look: time_out}))
    assert await claims.queue("x", 1, is_current=False) is None


async def test_one_claim_of_a_request_is_refused_alone():
    sender = ScriptedSender({messages.Change: lambda _: [[1, None], "too many"]})
    asked = [Asking("a", "r", 60), Asking("b", "r", 60)]
    granted, refused = await RemoteClaims(sender).change(asked, 60)
    assert granted == ClaimPosition(1, None)
    assert isinstance(refused, OverloadedError)


async def test_an_earlier_member_tells_which_claims_are_first_and_which_are_gone():
    places = {"1": [1, None], "2": [2, "another"], "3": [9, None]}
    claims = RemoteClaims(ScriptedSender({messages.Acquire: lambda one: places[one.name]}))
    assert await claims._ask_old(leases(1, 2, 3), 1, 60) == ([1], [3], 0)
    first, removed, pause = await claims._ask_old(leases(2), 1, 60)
    assert (first, removed) == ([], [])
    assert pause > 0
