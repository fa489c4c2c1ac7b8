"""Where the processes of one host meet: the member's local socket, and the file `starting`."""

from __future__ import annotations

import hashlib
import os
import socket
import stat
import tempfile
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, TypeAlias

from rafthttp.node.settings import NodeSettings
from rafthttp.node.workers.forks import keep_from_children
from rafthttp.node.workers.origin import Origin
from rafthttp.node.workers.starting import Starting
from rafthttp.raft.errors import ConfigError
from rafthttp.raft.storage.private_files import make_directory
from rafthttp.raft.storage.system import lock_file

_Socket: TypeAlias = socket.socket

_SOCKET: Final = "member.sock"

_SHARED: Final = "/tmp"  # noqa: S108 - `prepare` checks the owner and mode of a directory in it

_PATH_BYTES_MAX: Final = 100
"""The path of a Unix socket has at most 103 bytes on macOS, and 107 on Linux."""


class Occupation:
    """The lock on the directory of a `Place`. systemd-tmpfiles spares a locked directory, too."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor

    def fileno(self) -> int:
        """Return the descriptor, or -1 after `close`."""
        return self._descriptor

    def close(self) -> None:
        """Release the lock. Idempotent."""
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)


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
                if isinstance(error, FileNotFoundError) and directory != self.data_dir:
                    continue  # a member that ends has just removed it; `launch` sees that
                raise ConfigError(f"the directory {directory} cannot be used: {error}") from error
            if found.st_uid != os.geteuid() or not stat.S_ISDIR(found.st_mode):
                raise ConfigError(
                    f"{directory} belongs to user {found.st_uid}, and this process to user"
                    f" {os.geteuid()}. Run the workers as its owner, or give it to them with chown"
                )
            if directory != self.data_dir and found.st_mode & (stat.S_IRWXG | stat.S_IRWXO):
                raise ConfigError(f"other users may use {directory}. Remove it, and start again")

    def occupy(self) -> Occupation | None:
        """Lock the directory for the life of a member. Return None if another member has it."""
        occupation = keep_from_children(Occupation(os.open(self.directory, os.O_RDONLY)))
        try:
            lock_file(occupation.fileno())
        except BlockingIOError:
            occupation.close()
            return None
        except OSError:  # this file system locks only files; the data directory has such a lock
            pass
        return occupation

    def tidy(self) -> None:
        """Remove a temporary directory, unless a member runs or starts in it."""
        if self.directory == self.data_dir:
            return
        with suppress(OSError):
            if (starting := Starting.lock(self.starting)) is None:
                return
            with closing(starting):
                if (occupation := self.occupy()) is not None:
                    with closing(occupation):
                        self.socket.unlink(missing_ok=True)
                        self.starting.unlink()
                        self.directory.rmdir()

    def connect(self, timeout: float) -> _Socket:
        """Connect to the member, and return a socket with this timeout.

        Raises:
            OSError: no member of this user listens there.
        """
        if self.socket.lstat().st_uid != os.geteuid():
            raise PermissionError(f"{self.socket} belongs to another user")
        sock = keep_from_children(socket.socket(socket.AF_UNIX))
        try:
            sock.settimeout(timeout)
            sock.connect(os.fspath(self.socket))
        except BaseException:
            sock.close()
            raise
        return sock


def _temporary(*key: object) -> Path:
    digest = hashlib.sha256(repr(key).encode()).hexdigest()[:16]
    return Path(temporary_parent(), f"rafthttp-{os.geteuid()}-{digest}")


def temporary_parent() -> str:
    """Return the directory in which private ones are made."""
    # TMPDIR may differ between a server and a script, and may be too long for a socket.
    return _SHARED if os.access(_SHARED, os.W_OK | os.X_OK) else tempfile.gettempdir()
