"""The command line `rafthttp`: the table of its commands, and how one of them is run.

Every error is printed as one line on stderr, and the exit code is then not 0.
"""

from __future__ import annotations

import sys
from argparse import RawDescriptionHelpFormatter
from importlib import import_module
from typing import Final, NamedTuple

from rafthttp import RaftHttpError
from rafthttp.cli.output import CommandFailedError, ExitCode, out, print_error
from rafthttp.cli.parser import Parser


class Command(NamedTuple):
    """A row of the table. Only the module of the command that runs is imported.

    For a command that ends with the word `NAME`, it has two functions: `NAME_options` adds the
    options to a `Parser`, and `NAME` gets their values and may return an exit code.
    """

    module: str
    summary: str


COMMANDS: Final = {
    "dev": Command("commands.dev", "Run your application as several processes, to try failures."),
    "secret": Command("commands.secret", "Make a new random secret for the members of a cluster."),
    "status": Command("commands.status", "Show the leader, servers, jobs and locks."),
    "transfer": Command("commands.members", "Let another voter lead."),
    "leave": Command("commands.members", "Make a running member leave its cluster."),
    "remove": Command("commands.members", "Remove a server that is lost for good."),
    "snapshot": Command("commands.members", "Make a member take a snapshot, and shorten its log."),
    "backup": Command("commands.backup", "Write one consistent state of a cluster to a file."),
    "restore": Command("commands.restore", "Begin a new cluster from a backup, on one server."),
    "inspect": Command("commands.inspect", "Check a backup, or the data of a stopped server."),
    "serve": Command("service.serve", "Run one node of the key-value service."),
    "cluster": Command("service.cluster", "Start several nodes on this machine, until Ctrl-C."),
    "recover": Command("service.recover", "Change a stopped node's members, after most are lost."),
    "migrate": Command("service.migrate", "Write a backup of data of the first release."),
    "kv get": Command("service.kv", "Write a value to stdout."),
    "kv put": Command("service.kv", "Store a value."),
    "kv delete": Command("service.kv", "Delete a key. A missing key is not an error."),
    "kv watch": Command("service.kv", "Print each change as a line of JSON, until Ctrl-C."),
}

_GROUPS: Final = {
    "": "Raft over the HTTP port your application already serves.",
    "kv": "Read and write keys.",
}
# What only the first release has: commands, flags, and a URL without `--url`.
_OLD_COMMANDS: Final = ("simulate", "kv import", "kv export")
_OLD_FLAGS: Final = {
    "serve": ("--bootstrap", "--join", "--sessions", "--no-sessions"),
    "kv get": ("--stale",),
}
_OLD_WITH_URL: Final = ("status", "leave", "transfer")

_INSTALL: Final = "pip install 'raft-http[server]'"


def main(arguments: list[str] | None = None) -> None:
    """Run the command line, then raise `SystemExit` with its exit code."""
    sys.exit(run(sys.argv[1:] if arguments is None else arguments))


def run(arguments: list[str]) -> int:
    """Run one command line and return its exit code."""
    try:
        return _run("", arguments)
    except KeyboardInterrupt:
        return 130
    except BrokenPipeError:
        return 1
    except CommandFailedError as error:
        print_error(str(error))
        return error.code
    except RaftHttpError as error:
        print_error(str(error))
    except ModuleNotFoundError as error:
        if error.name is None or error.name.startswith("rafthttp"):
            raise
        print_error(
            f"the package {error.name.partition('.')[0]} is missing; install the service and its"
            f" commands with: {_INSTALL}"
        )
    except SystemExit as error:
        if error.code:
            raise
        return ExitCode.DONE  # argparse has printed the help
    return ExitCode.FAILED


def parser_of(name: str) -> Parser:
    """Return what reads the options of a command, or of a group of commands."""
    if name in _GROUPS:
        return _group_parser(name)
    module, summary = COMMANDS[name]
    parser = Parser(name, summary)
    if module.startswith("service."):
        parser.epilog = f"It needs the packages of the service: {_INSTALL}"
    functions, verb = vars(import_module(f"{__name__}.{module}")), name.rpartition(" ")[2]
    functions[f"{verb}_options"](parser)
    parser.set_defaults(run=functions[verb])
    return parser


def _run(name: str, arguments: list[str]) -> int:
    if _is_old(name, arguments):
        from rafthttp.compat.commands import dispatch as commands

        return commands.run(name, arguments)
    parser = parser_of(name)
    if name in COMMANDS:
        options = parser.read(arguments)
        return options.run(options) or ExitCode.DONE
    words = arguments[1:] if arguments[:1] == ["--"] else arguments
    if not words:
        parser.print_help()
        return ExitCode.USAGE
    if words[0].startswith("-"):
        if not getattr(parser.read(words[:1]), "version", False):
            parser.error("a command is required")
        _print_version()
        return ExitCode.DONE
    below = f"{name} {words[0]}".lstrip()
    if words[0] not in _below(name) and below not in _OLD_COMMANDS:
        parser.refuse_unknown("command", words[0], _below(name))
    return _run(below, words[1:])


def _is_old(name: str, arguments: list[str]) -> bool:
    """Return whether a command line is written for the first release."""
    if name not in COMMANDS:
        return name in _OLD_COMMANDS
    flags, positional = parser_of(name).split(arguments)
    if name in _OLD_WITH_URL:  # but not the value of a mistyped flag, beside `--url`
        return bool(positional) and "--url" not in dict(flags)
    return any(flag in _OLD_FLAGS.get(name, ()) for flag, _ in flags)


def _below(group: str) -> dict[str, list[str]]:
    """Return the words that may follow a group, each with the commands that it leads to."""
    found: dict[str, list[str]] = {}
    for name in COMMANDS:
        if name.startswith(f"{group} ".lstrip()):
            found.setdefault(name.removeprefix(group).split()[0], []).append(name)
    return found


def _group_parser(group: str) -> Parser:
    parser = Parser(group, _GROUPS[group])
    parser.usage = "%(prog)s COMMAND [options]"
    parser.formatter_class = RawDescriptionHelpFormatter
    if not group:
        parser.switch("--version", "print the version and exit")
    lines = ["commands:"]
    for word, (first, *_) in _below(group).items():
        module, summary = COMMANDS[first]
        mark = " *" if module.startswith("service.") else ""
        lines.append(f"  {word:<10}{_GROUPS.get(word, summary)}{mark}")
    parser.epilog = "\n".join([*lines, "", f"* needs the packages of the service: {_INSTALL}"])
    return parser


def _print_version() -> None:
    from importlib.metadata import version

    from rafthttp.raft import IS_COMPILED  # loads the consensus server; most commands do not

    out(f"rafthttp {version('raft-http')}{' (compiled)' if IS_COMPILED else ''}")
