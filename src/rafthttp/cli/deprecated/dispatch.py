"""The commands and flags of the first release. `rafthttp.cli` hands over to `run`."""

from __future__ import annotations

import shlex
from argparse import Namespace
from collections.abc import Callable
from typing import Final

from rafthttp.cli.deprecated import kv as commands_kv
from rafthttp.cli.deprecated import nodes as commands_nodes
from rafthttp.cli.deprecated import serve as commands_serve
from rafthttp.cli.deprecated.warning import warn
from rafthttp.cli.options import number, seconds
from rafthttp.cli.output import CommandFailedError, ExitCode
from rafthttp.cli.parser import Parser


def _simulate_options() -> Parser:
    parser = Parser("simulate", "Say how to run the simulators, which are not in the package.")
    parser.option("--seeds", "N", "how many seeds", number)
    parser.option("--minutes", "M", "start no new seed after this time", seconds)
    parser.option("--first", "SEED", "the first seed", number)
    parser.option("--jobs", "COUNT", "processes at a time", number)
    parser.switch("--driver", "simulate whole servers")
    return parser


def _simulate(options: Namespace) -> None:
    words = ["python", "-m", "harness.simulate"]
    for name in ("seeds", "minutes", "first", "jobs"):
        if getattr(options, name) is not None:
            words += [f"--{name}", str(getattr(options, name))]
    line = shlex.join([*words, "--servers"] if options.driver else words)
    advice = f"run `{line}` in a checkout of raft-http"
    warn("`rafthttp simulate`", advice)
    raise CommandFailedError(f"nothing was simulated: the package has no simulators; {advice}")


COMMANDS: Final[dict[str, tuple[Callable[[], Parser], Callable[[Namespace], int | None]]]] = {
    "serve": (commands_serve.serve_options, commands_serve.serve),
    "status": (commands_nodes.status_options, commands_nodes.status),
    "leave": (commands_nodes.leave_options, commands_nodes.leave),
    "transfer": (commands_nodes.transfer_options, commands_nodes.transfer),
    "simulate": (_simulate_options, _simulate),
    "kv get": (commands_kv.get_options, commands_kv.get),
    "kv import": (commands_kv.import_options, commands_kv.import_files),
    "kv export": (commands_kv.export_options, commands_kv.export_files),
}
"""For each command, what returns its options and what runs it."""


def run(name: str, arguments: list[str]) -> int:
    """Run a command and return its exit code.

    Raises:
        CommandFailedError: it failed. The first release had the exit code 1 for every failure.
    """
    parser, command = COMMANDS[name]
    options = parser().read(arguments)
    try:
        return command(options) or ExitCode.DONE
    except CommandFailedError as error:
        raise CommandFailedError(str(error)) from None
