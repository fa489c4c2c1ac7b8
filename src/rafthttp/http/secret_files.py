"""Files with secrets or tokens: one a line, the first is used, all are accepted.

A file may change while the server runs, as a mounted Kubernetes secret does: `follow` reads it
again every few seconds. Without a file of its own, a server uses the secret that all programs of
the same user on the same machine share; `shared_secret_file` creates it.
"""

from __future__ import annotations

import asyncio
import logging
import os
import secrets
import stat
from collections.abc import Callable
from pathlib import Path
from typing import Final

from rafthttp.raft.errors import ConfigError

SIZE_BYTES_MAX: Final = 64 << 10
"""A file with hundreds of tokens is smaller; a wrong path may lead to anything."""

FOLLOW_SECONDS: Final = 2.0
"""Between two looks at a file; a change must count within 5 s."""

_log: Final = logging.getLogger("rafthttp.http")


def read_lines(path: Path) -> tuple[str, ...]:
    """Return the entries of a file, without empty lines.

    Raises:
        ConfigError: The file cannot be read, is too large, or has no entry.
    """
    lines, mode = _read(path)
    warn_if_readable(path, mode)
    return lines


def _read(path: Path) -> tuple[tuple[str, ...], int]:
    """Return the entries of a file and its permissions."""
    try:
        with path.open("rb") as file:
            mode = os.fstat(file.fileno()).st_mode
            data = file.read(SIZE_BYTES_MAX + 1)
        text = data.decode("ascii")
    except OSError as error:
        raise ConfigError(f"cannot read {path}: {error.strerror}") from error
    except UnicodeDecodeError:
        raise ConfigError(f"{path} has characters that are not ASCII") from None
    lines = tuple(line.strip() for line in text.splitlines() if line.strip())
    if not lines or len(data) > SIZE_BYTES_MAX:
        raise ConfigError(f"{path} must have at least one line, and at most {SIZE_BYTES_MAX} bytes")
    return lines, stat.S_IMODE(mode)


def warn_if_readable(path: Path, mode: int) -> None:
    """Log a warning if the permissions of a secret file let other users in."""
    if mode & 0o077 and os.name == "posix":  # on Windows, the mode says nothing
        _log.warning(
            "%s can be read by other users of this machine (mode %04o); `chmod 600 %s` ends that",
            path,
            mode,
            path,
        )


async def follow(
    path: Path, lines: tuple[str, ...], on_change: Callable[[tuple[str, ...]], None]
) -> None:
    """Call `on_change` with the new entries whenever a file changes; runs until it is cancelled.

    A file that is missing or wrong for a while leaves the old entries in use, and is logged once.

    Args:
        path: The file.
        lines: Its entries as they were read last.
        on_change: May raise ConfigError; the old entries stay in use then, too.
    """
    refused = ""
    while True:
        await asyncio.sleep(FOLLOW_SECONDS)
        try:
            new, mode = await asyncio.to_thread(_read, path)
            if new != lines:
                on_change(new)
                lines = new
                warn_if_readable(path, mode)
                _log.info("%s has changed and is in use", path)
            refused = ""
        except ConfigError as error:
            if str(error) != refused:
                refused = str(error)
                _log.error("still using the former content of %s: %s", path, error)


def shared_secret_file() -> Path:
    """Return the file with the secret that this user's programs on this machine share.

    It is created if it does not exist; of several programs that start at once, one creates it.

    Raises:
        ConfigError: It cannot be created.
    """
    try:
        state = os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state"
    except RuntimeError:
        raise ConfigError(
            "this user has no home directory for a shared secret; name a secret file of your own"
            " (RAFTHTTP_SECRET_FILE)"
        ) from None
    path = Path(state) / "raft-http" / "secret"
    if path.exists():
        return path
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_secret(path, new_secret())
    except FileExistsError:
        pass  # another program was faster
    except OSError as error:
        raise ConfigError(
            f"cannot create {path}: {error.strerror}; name a secret file of your own"
            " (RAFTHTTP_SECRET_FILE)"
        ) from error
    return path


def read_secrets(path: Path | None) -> tuple[str, ...]:
    """Return the members' secrets from a file, by default from `shared_secret_file`.

    Raises:
        ConfigError: The file cannot be used.
    """
    return read_lines(path or shared_secret_file())


def write_secret(path: Path, secret: str) -> None:
    """Write a new file that only this user can read. Nobody ever sees half of it.

    Raises:
        FileExistsError: The file exists, and is unchanged.
        OSError: It cannot be written.
    """
    new = path.with_name(f"{path.name}.{secrets.token_hex(4)}")
    descriptor = os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    try:
        with open(descriptor, "w") as file:
            file.write(f"{secret}\n")
            file.flush()
            os.fsync(file.fileno())
        os.link(new, path)
    finally:
        new.unlink()  # Windows cannot remove a file that is open


def new_secret() -> str:
    """Return a new random secret."""
    return secrets.token_hex(32)
