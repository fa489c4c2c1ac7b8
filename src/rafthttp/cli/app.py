"""The commands that need the packages of `raft-http[server]`, as a typer application."""

from __future__ import annotations

from importlib.metadata import version as installed_version
from typing import Annotated, Final, cast

import typer

from rafthttp.cli.cluster import cluster
from rafthttp.cli.kv import app as kv_app
from rafthttp.cli.output import CommandFailedError, out
from rafthttp.cli.plain import PLAIN_COMMANDS, parser_of
from rafthttp.cli.recover import recover
from rafthttp.cli.serve import serve

app: Final = typer.Typer(
    name="rafthttp",
    help="Raft over the HTTP port your application already serves.",
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
    context_settings={"help_option_names": ["-h", "--help"]},
)


def _print_version(asked: bool) -> None:
    if asked:
        from rafthttp.raft import IS_COMPILED  # loads the consensus server; most commands do not

        compiled = " (compiled)" if IS_COMPILED else ""
        out(f"rafthttp {installed_version('raft-http')}{compiled}")
        raise typer.Exit


@app.callback()
def _options(
    version: Annotated[
        bool,
        typer.Option(
            "--version", callback=_print_version, is_eager=True, help="Print the version and exit."
        ),
    ] = False,
) -> None:
    del version  # `_print_version` has handled it


app.command()(serve)
app.command()(cluster)
app.command()(recover)
app.add_typer(kv_app, name="kv")

# The base class of usage errors. Newer versions of typer include their own copy of click, so it is
# found through a subclass that every version exports.
_UsageError: Final = cast(
    "type[Exception]",
    next(cls for cls in typer.BadParameter.__mro__ if cls.__name__ == "ClickException"),
)


def run(arguments: list[str]) -> int:
    """Run one command and return its exit code.

    Raises:
        CommandFailedError: the command failed, or its options cannot be understood.
    """
    if not arguments or arguments[0] not in ("serve", "cluster", "recover", "kv"):
        for name in PLAIN_COMMANDS:  # only for the list in `rafthttp --help`: `cli.run` runs them
            app.command(name, help=parser_of(name).description)(lambda: None)
    command = typer.main.get_command(app)
    try:
        code: object = command.main(arguments, prog_name="rafthttp", standalone_mode=False)
    except _UsageError as error:
        message = cast("typer.BadParameter", error).format_message()
        if not message:  # without arguments, the help has been printed already
            return 2
        context = cast("typer.Context | None", getattr(error, "ctx", None))
        command_path = "rafthttp" if context is None else context.command_path
        raise CommandFailedError(f"{message} (see `{command_path} --help`)", code=2) from None
    except typer.Abort:
        return 130
    return code if isinstance(code, int) else 0
