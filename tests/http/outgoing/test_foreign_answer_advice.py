"""The advice for answers of members that are set up differently."""

import pytest

from rafthttp.http.headers import Headers
from rafthttp.http.outgoing.connection import ClientResponse
from rafthttp.http.outgoing.foreign_answer import ANOTHER_SECRET, MAYBE_TLS, describe
from rafthttp.http.security.signatures import SIGNATURE_HEADER


@pytest.mark.parametrize(
    ("headers", "body", "advice"),
    [
        ([(SIGNATURE_HEADER, "x")], b"", ANOTHER_SECRET),
        ([], b"missing or invalid upgrade header", "needs `trust=` (--trust) on this side"),
        ([], b"Client sent an HTTP request to an HTTPS server.", MAYBE_TLS),
    ],
)
def test_the_advice_names_the_setting(headers, body, advice):
    assert describe(ClientResponse(400, Headers(headers), body), "/raft").endswith(advice)


def test_a_worker_that_asks_for_websocket_is_not_taken_for_another_application():
    advice = describe(ClientResponse(426, Headers([]), b""), "/raft", is_upgrade=True)
    assert "cannot hand over its socket" in advice
    assert "no node is at" not in advice
