"""Where the processes of one host meet: the member's local socket, and the file `starting`."""

from __future__ import annotations

import hashlib
import os
import socket
import stat
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Final, TypeAlias

from rafthttp.node.settings import NodeSettings
from rafthttp.node.workers.origin import Origin
from rafthttp.raft.errors import ConfigError
from rafthttp.raft.storage.private_files import make_directory

_Socket: TypeAlias = socket.socket

_SOCKET: Final = "member.sock"

_PATH_BYTES_MAX: Final = 100
"""The path of a Unix socket has at most 103 bytes on macOS, and 107 on Linux."""


@dataclass(frozen=True, slots=True)
class Place:
    """The directory with the socket of one member.

    Attributes:
        directory: the data directory, or else a private temporary one.
        data_dir: that of the node.
    """

    directory: Path
    data_dir: Path | None = None

    @classmethod
    def of(cls, settings: NodeSettings, origin: Origin) -> Place:
        """Return the place of a node. Nothing is created."""
        if settings.data_dir is None:
            return cls(_temporary(origin.file, origin.number, settings.id, settings.address))
        data_dir = settings.data_dir.resolve()
        fits = len(os.fsencode(data_dir / _SOCKET)) <= _PATH_BYTES_MAX
        return cls(data_dir if fits else _temporary(data_dir), data_dir)

    @property
    def socket(self) -> Path:
        """The path at which the member listens."""
        return self.directory / _SOCKET

    @property
    def starting(self) -> Path:
        """The file that is locked while a member starts, and that says why it did not."""
        return self.directory / "starting"

    def prepare(self) -> None:
        """Create the directories.

        Raises:
            ConfigError: one cannot be created, or belongs to another user.
        """
        for directory in filter(None, dict.fromkeys((self.data_dir, self.directory))):
            try:
                make_directory(directory)
                found = directory.lstat()
            except OSError as error:
                raise ConfigError(f"the directory {directory} cannot be used: {error}") from error
            if found.st_uid != os.geteuid() or not stat.S_ISDIR(found.st_mode):
                raise ConfigError(
                    f"{directory} belongs to user {found.st_uid}, and this process to user"
                    f" {os.geteuid()}. Run the workers as its owner, or give it to them with chown"
                )

    def connect(self, timeout: float) -> _Socket:
        """Connect to the member, and return a socket with this timeout.

        Raises:
            OSError: no member of this user listens there.
        """
        if self.socket.lstat().st_uid != os.geteuid():
            raise PermissionError(f"{self.socket} belongs to another user")
        sock = socket.socket(socket.AF_UNIX)
        try:
            sock.settimeout(timeout)
            sock.connect(os.fspath(self.socket))
        except BaseException:
            sock.close()
            raise
        return sock


def _temporary(*key: object) -> Path:
    digest = hashlib.sha256(repr(key).encode()).hexdigest()[:16]
    return Path(tempfile.gettempdir(), f"rafthttp-{os.geteuid()}-{digest}")
