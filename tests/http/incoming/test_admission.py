"""A signature admits a request only with the body that it covers."""

import pytest

from rafthttp.http.headers import Headers
from rafthttp.http.incoming.admission import check_signature
from rafthttp.http.messages import NOTHING_DONE, Request
from rafthttp.http.security.identity import Identity
from rafthttp.raft.errors import RequestRefusedError

SECRET = "0123456789abcdef" * 2


def signed_without_a_body(receiver, length):
    fields = Identity("n1", [SECRET]).sign_request(receiver.run_id, "PUT", "op=apply")
    headers = Headers([*fields, ("Content-Length", str(length))])
    return Request("PUT", "http", "/raft", "op=apply", "1.1", headers, None, None, None, None)


def test_a_body_that_the_signature_does_not_cover_is_refused():
    receiver = Identity("n2", [SECRET])
    check_signature(receiver, signed_without_a_body(receiver, 0))
    with pytest.raises(RequestRefusedError, match="the body is not signed") as caught:
        check_signature(receiver, signed_without_a_body(receiver, 1))
    assert caught.value.status == 400
    assert tuple(caught.value.headers) == NOTHING_DONE
