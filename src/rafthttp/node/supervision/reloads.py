"""The socket over which `rafthttp reload` requests a reload, and waits for its outcome.

A signal has no answer, and systemd takes a reload for failed only if its `ExecReload=` fails or
times out. Each connection is one request. The answer is why the reload has failed, or nil.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from rafthttp.node.data_dirs import temporary_path
from rafthttp.node.workers.processes import Process
from rafthttp.raft.errors import ConfigError
from rafthttp.raft.storage.private_files import FILE_MODE
from rafthttp.raft.support.frames import framed, read_frame

_log: Final = logging.getLogger("rafthttp.workers")


async def serve_reloads(reload: Callable[[], Awaitable[str | None]]) -> None:
    """Answer each request with the result of `reload`, until cancelled."""
    loop = asyncio.get_running_loop()
    with socket.socket(socket.AF_UNIX) as listening:
        try:
            path = _socket_path(os.getpid())
            path.unlink(missing_ok=True)
            listening.bind(os.fspath(path))
        except OSError as error:
            _log.warning("`rafthttp reload` needs a socket in /tmp: %s. Send HUP instead", error)
            return
        try:
            path.chmod(FILE_MODE)  # nobody can connect before `listen`
            listening.listen()
            listening.setblocking(False)
            while True:
                sock, _ = await loop.sock_accept(listening)
                with sock:
                    failure = await reload()
                    with suppress(OSError):  # the caller has not waited
                        await loop.sock_sendall(sock, framed((failure,)))
        finally:
            path.unlink(missing_ok=True)


def request_reload(pid: int) -> str | None:
    """Reload the `rafthttp member` with a process id. Return why that has failed, or None.

    Raises:
        ConfigError: definite; that process takes no requests of this user.
        OSError: it has ended before its answer.
    """
    path = _socket_path(pid)
    with socket.socket(socket.AF_UNIX) as sock:
        try:
            if path.lstat().st_uid != os.geteuid():
                raise ConfigError(f"{path} belongs to another user, and nothing was done")
            sock.connect(os.fspath(path))
        except OSError:
            raise ConfigError(
                f"process {pid} is no `rafthttp member` that takes requests, and nothing was done."
                " Give the id of that command, as its user and with its /tmp; under systemd, use"
                " `systemctl reload`. If it runs raft-http 0.6, send HUP or restart it"
            ) from None
        return read_frame(sock, tuple[str | None])[0]


def _socket_path(pid: int) -> Path:
    return temporary_path("reload", Process.of(pid))
