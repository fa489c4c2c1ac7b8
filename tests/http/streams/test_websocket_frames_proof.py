"""The first message of a WebSocket, in which a member proves who it is, arrives in pieces."""

import struct

import pytest

from rafthttp.http.security.signatures import SIGNATURE_HEADER
from rafthttp.http.streams.handshake import RAFT_PROTOCOL
from rafthttp.http.streams.websocket_frames import WebSocketHandshake, proof_message
from rafthttp.raft.errors import HandshakeError

SIGNED = ((SIGNATURE_HEADER, 200 * "s"),)
TEXT = proof_message(SIGNED).encode()
PROOF = struct.pack("!BBH", 0x81, 126, len(TEXT)) + TEXT


def dialling():
    return WebSocketHandshake("/raft", (("Host", "localhost"), *SIGNED))


def accepted():
    handshake = dialling()
    head = (
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
        f"Sec-WebSocket-Accept: {handshake._expected}\r\n"
        f"Sec-WebSocket-Protocol: {RAFT_PROTOCOL}\r\n\r\n"
    )
    assert not handshake.receive(head.encode())
    return handshake


def test_the_proof_is_read_byte_by_byte_and_what_follows_is_kept():
    handshake = accepted()
    assert not any(handshake.receive(bytes([byte])) for byte in PROOF[:-1])
    assert handshake.receive(PROOF[-1:] + b"next")
    assert handshake.response_headers.get(SIGNATURE_HEADER) == 200 * "s"
    assert handshake.leftover == b"next"


def test_a_peer_that_closes_within_the_proof_is_refused():
    handshake = accepted()
    assert not handshake.receive(PROOF[:10])
    with pytest.raises(HandshakeError, match="before it proved who it is"):
        handshake.receive(b"")
