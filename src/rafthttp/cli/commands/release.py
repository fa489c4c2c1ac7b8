"""`rafthttp release hold` and `activate`: decide when a new release becomes final."""

from __future__ import annotations

from argparse import Namespace
from pathlib import Path
from typing import Final

from rafthttp.admin.stored_hold import change_stored_hold
from rafthttp.cli.asking import add_member_options, administer
from rafthttp.cli.options import file_path
from rafthttp.cli.output import CommandFailedError, ExitCode, note, out
from rafthttp.cli.parser import Parser

_ACTIVATE_SECONDS: Final = 200.0
"""The leader may read the whole state three times."""


def hold_options(parser: Parser) -> None:
    """Add the options."""
    add_member_options(parser)
    text = "write the hold into this data directory, for a member that is stopped or runs 0.6"
    parser.option("--data-dir", "DIR", text, file_path)


def hold(options: Namespace) -> None:
    """Set the hold on all members, or in one data directory."""
    directory: Path | None = options.data_dir
    if directory is not None:
        _store(directory, is_held=True)
        out(f"The active release is held in {directory}, until `rafthttp release activate`")
        return
    try:
        lines = administer(
            options, lambda admin, member: admin.hold_release(member, options.timeout)
        )
    except CommandFailedError as error:
        if error.code != ExitCode.FAILED:
            raise
        raise CommandFailedError(
            f"{error}. Nothing was held. For a member that is stopped or runs raft-http 0.6 or"
            " earlier, give --data-dir DIR on its host"
        ) from None
    for line in lines:
        out(line)


def activate_options(parser: Parser) -> None:
    """Add the options."""
    add_member_options(parser, _ACTIVATE_SECONDS)
    parser.switch("--force", "also while copies differ; discard the values of new fields")
    parser.switch("--without-trial", "migrate although a member cannot try that first")
    parser.switch("--without-backup", "keep no backup of the state before a migration")
    text = "only remove the hold from this data directory; needs --force"
    parser.option("--data-dir", "DIR", text, file_path)


def activate(options: Namespace) -> None:
    """Activate the new release, or remove the hold from one data directory."""
    directory: Path | None = options.data_dir
    if directory is not None:
        if not options.force:
            raise CommandFailedError(
                "only a running member can check for filled new fields: give --url in place of"
                " --data-dir, or add --force",
                ExitCode.USAGE,
            )
        _store(directory, is_held=False)
        out(f"{directory} has no hold. It gets one again if another member still has one")
        return
    lines = administer(
        options,
        lambda admin, member: admin.activate_release(
            member,
            options.timeout,
            force=options.force,
            without_trial=options.without_trial,
            without_backup=options.without_backup,
        ),
    )
    for line in lines:
        out(line)


def _store(directory: Path, *, is_held: bool) -> None:
    """Create or remove the hold's file. The directory must be empty, or that of a member."""
    try:
        has_data = change_stored_hold(directory, is_held=is_held)
    except OSError as error:
        raise CommandFailedError(
            f"cannot write to {directory}: {error.strerror}. Name the member's data directory, and"
            " run this as its owner"
        ) from None
    if not has_data:
        note(f"{directory} has no data yet. If the member has run before, check the path")
