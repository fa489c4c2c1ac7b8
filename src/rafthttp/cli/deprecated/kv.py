"""`rafthttp kv import`, `kv export` and `kv get --stale`."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from rafthttp.cli.deprecated.warning import warn
from rafthttp.cli.options import file_path, number_between
from rafthttp.cli.output import CommandFailedError, note, out, progress_bar
from rafthttp.cli.parser import Parser
from rafthttp.cli.service import kv
from rafthttp.cli.table import parser_of
from rafthttp.features.text import size_text
from rafthttp.kv.consistency import Consistency

if TYPE_CHECKING:
    from rafthttp.cli.deprecated.files import Transfer

_NAMED_MAX: Final = 5
"""Failed files that are named; the others are counted."""


def get_options() -> Parser:
    """Return today's options and the old one."""
    parser = parser_of("kv get")
    parser.switch("--stale", "deprecated: write --consistency stale")
    return parser


def get(options: Namespace) -> None:
    """Read the asked node's own state."""
    warn("`rafthttp kv get --stale`", "write --consistency stale")
    options.consistency = Consistency.STALE
    kv.get(options)


def _tree_options(name: str, description: str) -> Parser:
    parser = Parser(name, f"Deprecated. {description}")
    parser.argument("directory", "DIR", "the root of the tree", file_path)
    parser.option("--prefix", "TEXT", "stands before each file's path in its key", default="")
    parser.switch("--flat", "one directory; each file's name is its key, percent-encoded")
    parser.option("--jobs", "COUNT", "files in progress at once", number_between(1, 256), 8)
    kv.add_client_options(parser, 60.0)
    return parser


def import_options() -> Parser:
    """Return the options."""
    parser = _tree_options("kv import", "Store every file of a directory tree.")
    text = "leave out files and directories with such a name"
    parser.option("--exclude", "PATTERN", text, lambda pattern, _: [pattern], (), repeated=True)
    return parser


def export_options() -> Parser:
    """Return the options."""
    parser = _tree_options("kv export", "Write every key as a file below a directory.")
    parser.switch("--stale", "read the asked node's own state")
    parser.switch("--only-urls", "ask no other nodes than those of --url")
    return parser


def import_files(options: Namespace) -> None:
    """Store the files."""
    warn(
        "`rafthttp kv import`",
        "write `rafthttp kv put KEY --file FILE` for each file, or `rafthttp restore` for a backup",
    )
    from rafthttp.cli.deprecated.files import import_tree

    with _progress("Storing") as show:
        done = kv.with_client(options, lambda client: import_tree(client, options, show))
    _report("stored", done)


def export_files(options: Namespace) -> None:
    """Write the files."""
    warn(
        "`rafthttp kv export`",
        "write `rafthttp backup FILE` for all keys, or `rafthttp kv get KEY` for one",
    )
    from rafthttp.cli.deprecated.files import export_tree

    with _progress("Writing") as show:
        done = kv.with_client(
            options,
            lambda client: export_tree(client, options, show),
            discover=not options.only_urls,
        )
    _report("wrote and checked", done)


@contextmanager
def _progress(label: str) -> Generator[Callable[[Transfer], None]]:
    with progress_bar(label) as advance:
        yield lambda done: advance(done.size, done.size_total) if done.size else None


def _report(verb: str, done: Transfer) -> None:
    out(f"{verb} {done.files} file{'' if done.files == 1 else 's'}, {size_text(done.size)}")
    for name, reason in done.failed[:_NAMED_MAX]:
        note(f"{name}: {reason}")
    if done.failed:
        raise CommandFailedError(f"{len(done.failed)} of {done.files_total} files failed")
