"""What a `Client` and the member say on the local socket. This module has no I/O.

    client:  CLIENT, and `ClientHello` with its length in front
    member:  a frame of a call stream (`http/streams/call_frames.py`) with `ClientWelcome`

Then the connection is a client's call stream, with its `CLIENT_OPERATIONS`.
"""

from __future__ import annotations

import msgspec

from rafthttp.http.streams.call_frames import frame
from rafthttp.node.workers.messages import CLIENT, framed


class ClientHello(msgspec.Struct, frozen=True):
    """What a client says of itself.

    Attributes:
        name: the owner of its locks.
    """

    name: str


class ClientWelcome(msgspec.Struct, frozen=True):
    """The member's answer.

    Attributes:
        memory: if the state ends with this member, a random name of that state; otherwise empty.
    """

    memory: bytes


def greeting(name: str) -> bytes:
    """Return the first bytes of a client."""
    return CLIENT + framed(ClientHello(name))


def welcome(memory: bytes) -> bytes:
    """Return the first bytes of the member."""
    return frame(200, msgspec.msgpack.encode(ClientWelcome(memory)))
