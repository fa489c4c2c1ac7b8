"""A refused join is repeated for a moment if the joining server's port may not be open yet."""

import asyncio

import pytest

from harness.clocks.virtual_time import in_virtual_time
from rafthttp import MembershipError
from rafthttp.http import Handler
from rafthttp.http.headers import Headers
from rafthttp.http.membership import ChangeKind
from rafthttp.http.outgoing.changes import OPENING_SECONDS, request_change
from rafthttp.http.outgoing.connection import ClientResponse
from rafthttp.http.outgoing.own_endpoint import OwnEndpoint


class Leader:
    """Stands for the client, and refuses each request before the port opens."""

    def __init__(self, status=403, text=b"no", opens_after=float("inf")):
        self._refusal = ClientResponse(status, Headers(()), text)
        self._opens_after = opens_after
        self.times = []

    async def call(self, *_request, **_options):
        self.times.append(asyncio.get_running_loop().time())
        is_open = self.times[-1] - self.times[0] >= self._opens_after
        return ClientResponse(200, Headers(()), b"") if is_open else self._refusal


async def ask(leader, kind=ChangeKind.JOIN, timeout=60, first_request_at=None):
    handler = Handler()
    handler.first_request_at = first_request_at
    own = OwnEndpoint("127.0.0.1:2", handler, leader)
    return await request_change(
        leader, kind, "n2", "127.0.0.1:2", "127.0.0.1:1", timeout, own_endpoint=own
    )


@in_virtual_time
async def test_a_join_succeeds_once_the_port_is_open_whatever_the_text_of_the_refusal():
    assert (await ask(Leader(opens_after=1))).member == "127.0.0.1:1"


@pytest.mark.parametrize("timeout", [1, 60])
@in_virtual_time
async def test_a_refusal_that_stays_is_raised_as_it_is(timeout):
    leader = Leader(opens_after=min(timeout, OPENING_SECONDS))
    with pytest.raises(MembershipError, match=r"answered 403: no$"):
        await ask(leader, timeout=timeout)
    assert len(leader.times) > 1


@pytest.mark.parametrize(
    ("refusal", "options"),
    [
        ({}, {"first_request_at": 0.0}),
        ({}, {"kind": ChangeKind.LEAVE}),
        ({"status": 401}, {}),
        ({"text": b"the address already belongs to server n3"}, {}),
    ],
    ids=["open-port", "leave", "credential", "address-taken"],
)
@in_virtual_time
async def test_a_refusal_that_no_closed_port_explains_is_final(refusal, options):
    leader = Leader(**refusal)
    with pytest.raises(MembershipError):
        await ask(leader, **options)
    assert len(leader.times) == 1
