"""Write and read the HTTP heads that members exchange, several times faster than h11.

The readers only take a whole head in the plain form that members send. For anything else they
return None, and h11 decides. So they never refuse a message, and accept none that h11 would refuse.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from rafthttp.http.messages import HeaderFields, Headers

HEAD_SIZE_BYTES_MAX: Final = 16 << 10
"""Largest request or response head. A bearer token and a proxy's cookies fit. The limit is low
because the sender is not authenticated yet."""

_FIELDS: Final = rb"((?:[A-Za-z0-9-]++: (?! )[ -~]++(?<! )\r\n)++)\r\n"
_RESPONSE: Final = re.compile(rb"HTTP/1\.1 (101|200) [ -~]*+\r\n" + _FIELDS)
_GET: Final = re.compile(rb"GET (/[!-~]*+) HTTP/1\.1\r\n" + _FIELDS)

_TEXT: Final = b"\t" + bytes(range(0x20, 0x7F))


class RequestHead(NamedTuple):
    """The request line and the header fields of a received request."""

    method: str
    target: str
    http_version: str
    headers: Headers


def request_head(method: str, target: str, fields: HeaderFields) -> bytes:
    """Return the head of a request. The caller has checked the fields.

    Raises:
        ValueError: A part is not ASCII, or contains a line break or another control character.
    """
    head = "\r\n".join((f"{method} {target} HTTP/1.1", *map(": ".join, fields), "\r\n"))
    data = head.encode("ascii")
    if data.translate(None, _TEXT) != b"\r\n" * (len(fields) + 2):
        raise ValueError("a part of the request head contains a control character")
    return data


def usual_response(data: bytes, status: bytes) -> tuple[Headers, bytes] | None:
    """Return the headers of a response with this status, and the bytes behind them."""
    head = _RESPONSE.match(data, 0, HEAD_SIZE_BYTES_MAX)
    if head is None or head[1] != status:
        return None
    return _headers(head[2]), data[head.end() :]


def usual_upgrade(data: bytes) -> RequestHead | None:
    """Return the head of an upgrade request that has no body, and no bytes behind it."""
    head = _GET.fullmatch(data) if len(data) <= HEAD_SIZE_BYTES_MAX else None
    if head is None:
        return None
    headers = _headers(head[2])
    has_body = "Content-Length" in headers or "Transfer-Encoding" in headers
    if has_body or headers.select(("host", "upgrade")) is None:
        return None
    return RequestHead("GET", head[1].decode("ascii"), "1.1", headers)


def _headers(lines: bytes) -> Headers:
    fields: list[tuple[str, str]] = []
    for line in lines.decode("ascii").splitlines():
        name, _, value = line.partition(": ")
        fields.append((name, value))
    return Headers(fields)
