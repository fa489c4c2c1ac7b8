"""The fast reader of upgrade requests accepts nothing that h11 refuses or reads differently."""

from __future__ import annotations

import h11
import pytest

from rafthttp.http.headers import HEAD_SIZE_BYTES_MAX, Headers, usual_upgrade
from rafthttp.http.streams.handshake import ClientHandshake

UPGRADE = ClientHandshake("/raft", (("Host", "a:1"),)).request()


def test_an_upgrade_with_any_changed_byte_is_read_as_by_h11_or_not_at_all() -> None:
    assert usual_upgrade(UPGRADE) is not None
    for position in range(len(UPGRADE) + 1):
        for byte in b"\0\t\n\x0b\r :,aA0\x7f\x85":
            for replaced in (0, 1):
                data = UPGRADE[:position] + bytes([byte]) + UPGRADE[position + replaced :]
                if (head := usual_upgrade(data)) is None:
                    continue
                parser = h11.Connection(h11.SERVER)
                parser.receive_data(data)
                request = parser.next_event()
                assert isinstance(request, h11.Request)
                assert head.target.encode() == request.target
                assert list(head.headers) == list(Headers(list(request.headers)))
                assert isinstance(parser.next_event(), h11.EndOfMessage)
                assert not parser.trailing_data[0]


@pytest.mark.parametrize(
    "field",
    [
        "host: b",
        "Content-Length: 1",
        "Transfer-Encoding: chunked",
        "A: " + "a" * HEAD_SIZE_BYTES_MAX,
    ],
    ids=lambda field: field[:14],
)
def test_an_unusual_upgrade_is_left_to_h11(field: str) -> None:
    assert usual_upgrade(UPGRADE[:-2] + field.encode() + b"\r\n\r\n") is None
