"""The words for a request that got no response."""

import ssl

import httpx
import pytest

from rafthttp.kv.answers import sentence


@pytest.mark.parametrize(
    ("kind", "scheme", "says"),
    [
        (httpx.ConnectTimeout, "http", "cannot connect: no answer in time"),
        (httpx.ConnectError, "http", "cannot connect: gone"),
        (httpx.ReadError, "http", "Gone"),
        (httpx.ReadError, "https", "it may require a client certificate"),
    ],
)
def test_the_kind_of_failure_is_named(kind, scheme, says):
    assert sentence(kind("Gone", request=httpx.Request("GET", f"{scheme}://n1"))).endswith(says)


def test_the_reason_against_a_certificate_is_found_among_the_causes():
    error, cause = httpx.ConnectError("failed"), ssl.SSLCertVerificationError(1, "failed")
    cause.verify_message = "certificate has expired."
    error.__cause__ = ExceptionGroup("attempts", [cause])
    assert sentence(error) == "its TLS certificate is not accepted: certificate has expired"
