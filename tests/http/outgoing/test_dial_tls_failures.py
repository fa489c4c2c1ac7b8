"""What a dial says when the other side ends the TLS handshake."""

import ssl

import pytest

from rafthttp.http.outgoing.dial import _tls_failure


@pytest.mark.parametrize(
    ("reason", "start"),
    [
        ("TLSV1_ALERT_UNKNOWN_CA", "it broke off the handshake (TLSV1_ALERT_UNKNOWN_CA); "),
        ("UNEXPECTED_EOF_WHILE_READING", "it broke off the handshake (UNEXPECTED_EOF"),
        ("NO_SHARED_CIPHER", "NO_SHARED_CIPHER"),
    ],
)
def test_the_reason_of_openssl_is_shown(reason, start):
    error = ssl.SSLError()
    error.reason = reason
    assert _tls_failure(error, "n1").startswith(start)
