"""HTTP message signatures (RFC 9421) by which members prove who sent a request or a response.

The key is the members' secret (`hmac-sha256`), so only members can sign. Signed are the method and
the query, or the status and the signature of the request that is answered; and those fields of
`_SIGNED_FIELDS` that the message has. Host and path are not signed: a proxy may change both. A body
is signed by way of its digest (`Content-Digest`, RFC 9530).

This module computes and compares. `identity.py` decides which nonces are fresh.
"""

from __future__ import annotations

import hashlib
import hmac
import re
from binascii import b2a_base64
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final

from rafthttp.http.messages import Headers

SIGNATURE_INPUT_HEADER: Final = "Signature-Input"
SIGNATURE_HEADER: Final = "Signature"
DIGEST_HEADER: Final = "Content-Digest"

_SIGNED_FIELDS: Final = frozenset(
    ("content-digest", "location", "raft-cluster-id", "raft-readmitted", "raft-outcome")
)
"""The fields that a signature covers when a message has them. A reader believes no other field."""

_REQUEST: Final = '"signature";req;key="raft"'
"""How a response's signature names the request's (RFC 9421 §2.4)."""

# A field may carry signatures of others, too; ours has the label `raft`.
_INPUT: Final = re.compile(
    r'(?:^|, *)raft=(\(([^()]{0,300})\);keyid="([^"\\]{1,255})"'
    r';nonce="([0-9a-z.-]{1,80})";tag="raft-http")(?:$|, *)'
)
_SIGNATURE: Final = re.compile(r"(?:^|, *)raft=(:[A-Za-z0-9+/]{43}=:)(?:$|, *)")


@dataclass(slots=True)
class Signature:
    """A signature that fits one of the secrets, and what it proves.

    Attributes:
        server_id: The server that signed.
        nonce: What makes this message different from every other; the reader checks that it is new.
        fields: The signed header fields, by name in lower case.
        value: The signature itself; the signature of the response covers it.
        key: The secret that it fits. The response is signed with the same.
    """

    server_id: str
    nonce: str
    fields: Mapping[str, str]
    value: str
    key: bytes = field(repr=False)

    def covers(self, body: bytes) -> bool:
        """Return whether this is the body that was signed. Only an empty one needs no digest."""
        signed = self.fields.get("content-digest")
        return not body if signed is None else signed == digest(body)


def digest(body: bytes) -> str:
    """Return the value of `Content-Digest` for a body."""
    return f"sha-256=:{b2a_base64(hashlib.sha256(body).digest(), newline=False).decode('ascii')}:"


def sign_request(
    secret: bytes,
    server_id: str,
    nonce: str,
    method: str,
    query: str,
    headers: Iterable[tuple[str, str]] = (),
) -> tuple[tuple[str, str], ...]:
    """Return the two header fields that sign a request; `headers` are its other fields."""
    return _sign(secret, server_id, nonce, _request_parts(method, query), headers)


def sign_response(
    secret: bytes,
    server_id: str,
    nonce: str,
    status: int,
    request: str,
    headers: Iterable[tuple[str, str]] = (),
) -> tuple[tuple[str, str], ...]:
    """Return the two header fields that sign a response to the request with this signature."""
    return _sign(secret, server_id, nonce, _response_parts(status, request), headers)


def check_request(
    secrets: Iterable[bytes], method: str, query: str, headers: Headers
) -> Signature | None:
    """Return the signature of a request, or None if it has none that fits a secret."""
    return _check(secrets, _request_parts(method, query), headers)


def check_response(
    secrets: Iterable[bytes], status: int, request: str, headers: Headers
) -> Signature | None:
    """Return the signature of the response to the request with the signature `request`, or None."""
    return _check(secrets, _response_parts(status, request), headers)


def signature_of(fields: Iterable[tuple[str, str]]) -> str:
    """Return the signature in the fields that `sign_request` made."""
    return dict(fields)[SIGNATURE_HEADER].removeprefix("raft=")


def _request_parts(method: str, query: str) -> tuple[str, str]:
    """Return what is signed of each request: the names, and the lines (RFC 9421 §2.5)."""
    return '"@method" "@query"', f'"@method": {method}\n"@query": ?{query}\n'


def _response_parts(status: int, request: str) -> tuple[str, str]:
    """Return the same of each response."""
    return f'"@status" {_REQUEST}', f'"@status": {status}\n{_REQUEST}: {request}\n'


def _sign(
    secret: bytes,
    server_id: str,
    nonce: str,
    parts: tuple[str, str],
    headers: Iterable[tuple[str, str]],
) -> tuple[tuple[str, str], ...]:
    names, lines = parts
    for name, value in headers:
        plain = name.lower()
        if plain in _SIGNED_FIELDS:
            names += f' "{plain}"'
            lines += f'"{plain}": {value}\n'
    parameters = f'({names});keyid="{server_id}";nonce="{nonce}";tag="raft-http"'
    return (
        (SIGNATURE_INPUT_HEADER, f"raft={parameters}"),
        (SIGNATURE_HEADER, f"raft={_mac(secret, lines, parameters)}"),
    )


def _check(secrets: Iterable[bytes], parts: tuple[str, str], headers: Headers) -> Signature | None:
    # A list may be spread over several fields (RFC 9110 §5.3).
    given = _INPUT.search(", ".join(headers.get_all(SIGNATURE_INPUT_HEADER)))
    shown = _SIGNATURE.search(", ".join(headers.get_all(SIGNATURE_HEADER)))
    if given is None or shown is None:
        return None
    parameters, covered, server_id, nonce = given.groups()
    # What every message must sign comes first. Of the other fields, one that occurs twice is not
    # one value, and one that is not covered is not believed.
    names, lines = parts
    if not covered.startswith(names):
        return None
    fields: dict[str, str] = {}
    for name in covered[len(names) :].split():
        plain = name[1:-1]
        values = headers.get_all(plain)
        if name != f'"{plain}"' or plain not in _SIGNED_FIELDS or len(values) != 1:
            return None
        fields[plain] = values[0]
        lines += f"{name}: {values[0]}\n"
    for key in secrets:
        if hmac.compare_digest(_mac(key, lines, parameters), shown[1]):
            return Signature(server_id, nonce, fields, shown[1], key)
    return None


@lru_cache(maxsize=16)  # three roles, and a few secrets while one is replaced
def _keyed(secret: bytes) -> hmac.HMAC:
    """Return an HMAC to copy, which is faster than setting up its key again."""
    return hmac.new(secret, digestmod="sha256")


def _mac(secret: bytes, lines: str, parameters: str) -> str:
    """Sign the lines (RFC 9421 §2.5 and §3.3.3)."""
    # Latin-1 is what headers are on the wire; a signer never sends more than ASCII.
    text = f'{lines}"@signature-params": {parameters}'.encode("latin-1", "replace")
    mac = _keyed(secret).copy()
    mac.update(text)
    return f":{b2a_base64(mac.digest(), newline=False).decode('ascii')}:"
