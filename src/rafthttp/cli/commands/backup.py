"""`rafthttp backup`: write the state of a running cluster to a file."""

from __future__ import annotations

import os
import secrets
from argparse import Namespace
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, Final

from rafthttp.cli.asking import SNAPSHOT_SECONDS, add_member_options, administer
from rafthttp.cli.options import (
    file_path,
)
from rafthttp.cli.output import CommandFailedError, ExitCode, out, progress_bar
from rafthttp.cli.parser import Parser
from rafthttp.cli.targets import MemberTarget, read_only_target
from rafthttp.disk_flush import flush, flush_directory
from rafthttp.features.text import size_text
from rafthttp.raft import BackupInfo, read_backup
from rafthttp.raft.errors import CorruptSnapshotError

STALE_ADVICE: Final = "--stale needs no quorum, only a member that has data"


def backup_options(parser: Parser) -> None:
    """Add the options."""
    parser.argument("file", "FILE", "a .tar.gz; only a complete backup replaces it", file_path)
    add_backup_source(parser)


def add_backup_source(parser: Parser) -> None:
    """Add the options of `fetch_backup`."""
    add_member_options(parser, SNAPSHOT_SECONDS)
    parser.switch(
        "--stale",
        "take what this member has, also without a quorum; the newest writes may be missing",
    )


def fetch_backup(
    options: Namespace, file: BinaryIO, label: str, target: MemberTarget | None
) -> BackupInfo:
    """Write a backup to a file, and show the progress. `target` is as for `administer`."""
    with progress_bar(label) as advance:
        return administer(
            options,
            lambda admin, member: admin.backup(
                member, file, options.timeout, stale=options.stale, on_progress=advance
            ),
            target,
        )


def backup(options: Namespace) -> None:
    """Fetch the backup from one member."""
    path: Path = options.file
    if str(path) == "-":
        raise CommandFailedError("a backup cannot go to stdout: name a file", ExitCode.USAGE)
    target = read_only_target(options, "backup --stale") if options.stale else None
    try:
        with _replacing(path) as file:
            info = fetch_backup(options, file, "Backing up", target)
            _check_replaceable(path, info)
    except OSError as error:
        raise CommandFailedError(f"cannot write {path}: {error.strerror}") from None
    except CommandFailedError as error:
        advice = f"; {STALE_ADVICE}" if error.code == ExitCode.NOT_HEALTHY else ""
        raise CommandFailedError(f"{error}. No backup was written{advice}", error.code) from None
    out(f"Wrote {path} ({size_text(path.stat().st_size)}): the state at entry {info.index}")


def _check_replaceable(path: Path, new: BackupInfo) -> None:
    """Keep any other file, and a backup that may have the last copy of some writes.

    A cluster that lost all its disks forms again, empty, and the nightly job still runs.
    """
    try:
        with path.open("rb") as file:
            if not file.peek():  # as `mktemp` makes it
                return
            old = read_backup(file)
    except FileNotFoundError:
        return
    except CorruptSnapshotError:
        raise CommandFailedError(
            f"{path} is no backup, or is damaged: move it away, or name another file"
        ) from None
    if old.cluster_id != new.cluster_id:
        found = f"a backup of the cluster {old.cluster_id}, and this is {new.cluster_id}"
    elif old.index > new.index:
        found = f"the state at entry {old.index}, and this member is only at {new.index}"
    else:
        return
    raise CommandFailedError(f"{path} has {found}: move it away, or name another file")


@contextmanager
def _replacing(path: Path) -> Generator[BinaryIO]:
    """Yield a file that only this user can read. It gets its name once all of it is on disk."""
    # With a link, any user who can write to the directory could choose the replaced file.
    if path.is_symlink() or (path.exists() and not path.is_file()):
        raise CommandFailedError(f"{path} is not a regular file")
    # On Windows, `mkstemp` tries billions of names in a directory that this user cannot write to.
    partial = path.with_name(f"{path.name}.{secrets.token_hex(4)}.partial")
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | getattr(os, "O_BINARY", 0)
    descriptor = os.open(partial, flags, 0o600)
    try:
        with open(descriptor, "wb") as file:
            yield file
            file.flush()
            flush(descriptor)
        os.replace(partial, path)
    finally:
        partial.unlink(missing_ok=True)
    with suppress(OSError):  # not every system can flush a directory
        flush_directory(path.parent)
