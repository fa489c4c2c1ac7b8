"""How a program that knows only a member's address finds the member's local socket, on Linux.

For each of its addresses, a member process listens at an abstract Unix socket, and sends a
`Signpost` to each process of its user that connects. Like a port, such a socket belongs to one
network namespace and ends with its process, so it is never out of date. It has no file mode, so it
serves no calls: those need access to the member's directory.
"""

from __future__ import annotations

import hashlib
import hmac
import os
import socket
import struct
import sys

import msgspec

from rafthttp.host.place.forks import keep_from_children


class Signpost(msgspec.Struct, frozen=True):
    """Where the local socket of one member process is.

    Attributes:
        directory: This directory has the socket.
        server_id: This is the member's id.
        run_id: The process has chosen these random bytes. Another one refuses a client with them.
        signatures: Each client key that the member accepts has signed `run_id`.
        http_run_id: A member without a port of its own only names its address. It is the member
            there if the answers at that address have this run id. None if it has bound the port,
            and in release 0.7.
        supervisor_pid: This is the process id of its `rafthttp member`, if it has one.
    """

    directory: bytes
    server_id: str | None
    run_id: bytes
    signatures: list[bytes]
    http_run_id: str | None = None
    supervisor_pid: int | None = None


def sign_run_id(key: str, run_id: bytes) -> bytes:
    """Return the signature by which a client with this key recognizes a member of its cluster."""
    return hmac.digest(key.encode(), b"rafthttp signpost " + run_id, "sha256")


def make_socket_name(host: str, port: int, path: str) -> str:
    """Return the name of the abstract socket of this user's member with an address and a path."""
    digest = hashlib.sha256(f"{host} {port} {path}".encode()).hexdigest()
    return f"\0rafthttp-{os.geteuid()}-{digest[:32]}"


def connect_to_signpost(name: str) -> socket.socket | None:
    """Return a connection that does not block, or None unless a process of this user listens."""
    sock = keep_from_children(socket.socket(socket.AF_UNIX))
    sock.setblocking(False)
    if sock.connect_ex(name) == 0 and is_own_user(sock):
        return sock
    sock.close()
    return None


def is_own_user(sock: socket.socket) -> bool:
    """Ask the kernel who the peer is. Elsewhere than on Linux, the socket's mode is the guard."""
    if sys.platform != "linux":
        return True
    _, user, _ = struct.unpack("iII", sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    return bool(user == os.geteuid())
