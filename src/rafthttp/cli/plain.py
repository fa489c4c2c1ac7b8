"""Commands that need no package beyond those of `pip install raft-http`.

Each is a module with a function `parser`, which returns its options, and one `run`, which gets
them and may return an exit code. `app` has the other commands.
"""

from __future__ import annotations

import argparse
import os
from importlib import import_module
from pathlib import Path
from typing import Any, Final, NoReturn

from rafthttp.cli.output import CommandFailedError, ExitCode

DEFAULT_URL: Final = "http://127.0.0.1:8101"

PLAIN_COMMANDS: Final = {
    name: f"rafthttp.cli.{name}"
    for name in (
        *("dev", "secret", "status", "transfer", "leave", "remove"),
        *("snapshot", "backup", "restore", "inspect"),
    )
}
"""The module of each command."""


class Parser(argparse.ArgumentParser):
    """Reads the options of one command. An error is one line, as for the other commands."""

    def __init__(self, command: str, description: str) -> None:
        super().__init__(f"rafthttp {command}", description=description, allow_abbrev=False)

    def add_secret_file(self, use: str) -> None:
        """Add `--secret-file`. Without it, `read_secrets` finds the file of this user."""
        self.add_argument(
            "--secret-file",
            metavar="FILE",
            type=Path,
            default=os.environ.get("RAFTHTTP_SECRET_FILE") or None,
            help=f"{use}. Also from RAFTHTTP_SECRET_FILE. By default it is the secret that all"
            " programs of this user on this machine share",
        )

    def error(self, message: str) -> NoReturn:
        """Refuse the options."""
        raise CommandFailedError(f"{message} (see `{self.prog} --help`)", ExitCode.USAGE)


def parser_of(command: str) -> Parser:
    """Return what reads the options of a command."""
    parser: Parser = _module(command).parser()
    return parser


def run(arguments: list[str]) -> int:
    """Run one command and return its exit code.

    Raises:
        CommandFailedError: the command failed, or its options cannot be understood.
    """
    command, *options = arguments
    try:
        code: ExitCode | None = _module(command).run(parser_of(command).parse_args(options))
    except SystemExit:  # after --help
        return 0
    return code or ExitCode.DONE


def read_token(path: Path | None) -> str | None:
    """Read the first token from a file as `serve` uses it: lines with `TOKEN` or `NAME:TOKEN`.

    Raises:
        CommandFailedError: the file cannot be read, or is empty.
    """
    if path is None:
        return None
    try:
        lines = path.read_text("utf-8").split()
    except OSError as error:
        raise CommandFailedError(f"cannot read the token file {path}: {error.strerror}") from None
    except UnicodeDecodeError:
        raise CommandFailedError(f"the token file {path} is not text") from None
    if not lines:
        raise CommandFailedError(f"the token file {path} is empty")
    return lines[0].rpartition(":")[2]


def parse_address(text: str, option: str) -> tuple[str, int]:
    """Split `HOST:PORT`. Errors name the option that the text comes from.

    Raises:
        CommandFailedError: the text has another form.
    """
    host, colon, port = text.rpartition(":")
    bare = host[1:-1] if host.startswith("[") and host.endswith("]") else host
    if not colon or not bare or not port.isdecimal() or not 1 <= int(port[:6]) <= 65535:
        raise CommandFailedError(f"{option} is {text!r}; it must be HOST:PORT", ExitCode.USAGE)
    return bare, int(port)


def _module(command: str) -> Any:
    return import_module(PLAIN_COMMANDS[command])
