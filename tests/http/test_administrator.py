"""An administrator learns whether a change that failed may still happen."""

import pytest

from rafthttp.http import new_secret
from rafthttp.http.administrator import Administrator, PauseStateError
from rafthttp.http.headers import Headers
from rafthttp.http.outgoing.connection import ClientResponse
from rafthttp.raft.errors import (
    ConfigError,
    ForwardError,
    MembershipError,
    Outcome,
    PeerUnreachableError,
)

MEMBER = "127.0.0.1:1"


class ScriptedMember:
    """Stands for the connections, and always answers alike."""

    def __init__(self, response):
        self.response, self.asked = response, []

    async def call(self, address, *_, **__):
        self.asked.append(address)
        if isinstance(self.response, Exception):
            raise self.response
        return self.response


def administrator(response):
    made = Administrator(["0123456789abcdef" * 2], dial=None)
    made._client = ScriptedMember(response)
    return made


@pytest.mark.parametrize(
    "response", [PeerUnreachableError("too late"), ClientResponse(504, Headers(()), b"too late")]
)
async def test_a_request_without_a_final_answer_has_an_unknown_outcome(response):
    with pytest.raises(ForwardError, match="too late") as caught:
        await administrator(response).leave(MEMBER, 60)
    assert caught.value.outcome is Outcome.UNKNOWN


async def test_a_transfer_follows_two_redirects_at_most():
    asking = administrator(
        ClientResponse(308, Headers([("Location", "http://127.0.0.1:2/raft")]), b"")
    )
    with pytest.raises(MembershipError, match="answered 308"):
        await asking.transfer(MEMBER, None, 60)
    assert asking._client.asked == [MEMBER, "127.0.0.1:2", "127.0.0.1:2"]


@pytest.mark.parametrize(("status", "kind"), [(409, MembershipError), (504, ForwardError)])
@pytest.mark.parametrize(
    ("headers", "text", "states_pause"),
    [
        ([("Raft-Outcome", "pause-stated")], b"other words", True),
        ([], b"the cluster is paused", False),
        ([("Raft-Outcome", "definite")], b"the member is stopping", False),
    ],
)
async def test_an_error_shows_whether_it_states_the_pause(
    status, kind, headers, text, states_pause
):
    asking = administrator(ClientResponse(status, Headers(headers), text))
    with pytest.raises(kind) as caught:
        await asking.pause_release(MEMBER, 60)
    assert isinstance(caught.value, PauseStateError) is states_pause


@pytest.mark.parametrize("method", [Administrator.pause_release, Administrator.drain_release])
async def test_a_member_that_is_not_ready_for_a_pause_in_time_is_a_refusal_with_its_cause(method):
    progress = b'[0, "the cluster is not paused, because n2 has restarted"]'
    asking = administrator(ClientResponse(202, Headers(()), progress))
    with pytest.raises(MembershipError, match=r"n2 has restarted\. Commands go on") as caught:
        await method(asking, MEMBER, 0.001)
    assert isinstance(caught.value, PauseStateError)
    assert caught.value.status == 503


async def test_a_url_whose_option_ssl_would_encrypt_nothing_is_refused():
    async def dial(*_):
        pytest.fail("it has connected in plain text")

    async with Administrator([new_secret()], dial) as administrator:
        with pytest.raises(ConfigError, match="ssl would encrypt nothing"):
            await administrator.overview("rafthttp://127.0.0.1:1?ssl=true", 1)
