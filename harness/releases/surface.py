"""List what a version of the package offers to its users, and find what another version lacks.

`python -m harness.releases.surface DIRECTORY` prints the surface of the `rafthttp` that it imports,
as JSON. The directory has the manual and the examples of a release: the modules that they import
from are the public ones.
"""

from __future__ import annotations

import asyncio
import inspect
import io
import json
import os
import re
import runpy
import sys
import tempfile
from collections.abc import Generator, Iterator
from contextlib import contextmanager, redirect_stdout, suppress
from importlib import import_module
from pathlib import Path
from typing import Any, Final
from unittest.mock import patch

from starlette.applications import Starlette

import rafthttp
from harness.releases.name_surface import Facts, attributes, facts_of, function_facts, is_own_class
from harness.servers.ports import free_ports
from rafthttp.admin import admin_app

_IMPORT: Final = re.compile(r"^ *from (rafthttp[\w.]*) import ([\w, ]+)", re.MULTILINE)
_HOME: Final = re.compile(r"^## `(rafthttp[\w.]*)`", re.MULTILINE)
"""A heading of the page of public names."""
_ADAPTER: Final = re.compile(r"\b(rafthttp\.contrib(?:\.[a-z_]+)+)(?:\.([A-Z]\w+))?")
"""Users name an adapter in their settings, or import it for its effect."""
_PLUGIN: Final = re.compile(r"`(rafthttp[\w.]*)` has the pytest fixture \[`(\w+)`")
_ERRORS: Final = "rafthttp.raft.errors"


def _public_names(release: Path) -> Iterator[tuple[str, Any]]:
    """Yield the names that the modules export, or else those that the manual imports."""
    imported: dict[str, set[str]] = {_ERRORS: set()}
    for page in (*release.rglob("*.md"), *release.glob("examples/**/*.py")):
        text = page.read_text("utf-8")
        homes = [(module_name, "") for module_name in _HOME.findall(text)]
        named = (*_IMPORT.findall(text), *_ADAPTER.findall(text), *_PLUGIN.findall(text))
        for module_name, names in (*named, *homes):
            imported.setdefault(module_name, set()).update(names.replace(",", " ").split())
    for module_name, names in imported.items():
        try:
            module = import_module(module_name)
        except ModuleNotFoundError:
            continue  # `lacking` reports each of its names
        if module_name == _ERRORS:
            names.update(name for name, one in vars(module).items() if is_own_class(one))
        elif _ADAPTER.fullmatch(module_name):
            classes = inspect.getmembers(module, is_own_class)
            names.update(name for name, one in classes if one.__module__ == module_name)
        for name in names.union(getattr(module, "__all__", ())):
            if not name.startswith("_") and hasattr(module, name):
                yield f"{module_name}.{name}", getattr(module, name)


def _names(release: Path) -> Facts:
    yield from facts_of(dict(_public_names(release)))
    # Users get the rest from attributes and calls, and never import their classes.
    node = rafthttp.Node(_Empty)
    yield from function_facts("rafthttp.Node.job()", node.job.__call__)
    if hasattr(node, "task"):
        yield from function_facts("rafthttp.Node.task()", node.task.__call__)
    if hasattr(node, "process") and "role" in attributes(type(node.process)):
        yield "rafthttp.Node.process.role", None
    if hasattr(node, "subscribe"):
        with rafthttp.Client(node) as client:
            for owner in (node, client):
                for name in attributes(type(owner.subscribe("topic"))) - {"__init__"}:
                    yield f"rafthttp.{type(owner).__name__}.subscribe().{name}", None
    entry = inspect.get_annotations(vars(rafthttp.StateMachine)["entry"].fget, eval_str=True)
    for name in attributes(entry["return"]):
        if not name.startswith("_"):
            yield f"rafthttp.StateMachine.entry.{name}", None


@contextmanager
def _variables_read() -> Generator[set[str]]:
    """Collect the names of the package's variables that any thread looks up meanwhile."""
    names: set[str] = set()
    look_up = type(os.environ).__getitem__

    def record(environment: Any, name: str) -> str:
        if name.startswith("RAFTHTTP_"):
            names.add(name)
        return look_up(environment, name)

    with patch.object(type(os.environ), "__getitem__", record):
        yield names


def _command(*words: str) -> Facts:
    """Yield a command with its flags, variables and subcommands, as its `--help` has them."""
    with (
        patch.object(sys, "argv", [*words, "--help"]),
        redirect_stdout(io.StringIO()) as output,
        _variables_read() as variables,
        suppress(SystemExit),
    ):
        runpy.run_module("rafthttp", run_name="__main__")
    name, text = " ".join(words), re.sub(r"\x1b\[[\d;]*m", "", output.getvalue())
    if f"usage: {name} " not in text.lower():
        return
    yield name, None
    for flags in re.findall(r"^[│ *]+((?:--?[a-z][\w-]*,?(?: +|$))+)", text, re.MULTILINE):
        yield from ((f"{name} {flag}", None) for flag in flags.replace(",", " ").split())
    # A release may draw its help in boxes.
    listed = re.split(r"─ Commands ─|\ncommands:", text, maxsplit=1)[1:]
    for command in re.findall(r"^[│ ] ([a-z][\w-]*) ", "".join(listed), re.MULTILINE):
        yield from _command(*words, command)
    if not listed:
        for variable in variables.union(re.findall(r"env var: (RAFTHTTP_\w+)", text)):
            yield f"{name} reads {variable}", None


class _Empty(rafthttp.StateMachine):
    @rafthttp.query
    def nothing(self) -> None:
        pass


class _WithDefault(rafthttp.StateMachine):
    """A node reads the variable about defaults only if it has a default and keeps data."""

    count: int = 1


def _variables() -> Facts:
    async def start_and_stop(data_dir: str | None) -> None:
        async with rafthttp.Node(_WithDefault, data_dir=data_dir):
            pass

    with _variables_read() as variables, tempfile.TemporaryDirectory() as data_dir:
        asyncio.run(start_and_stop(None))
        asyncio.run(start_and_stop(data_dir))
    yield from ((f"rafthttp.Node reads {name}", None) for name in variables)
    with (
        patch.dict(os.environ, RAFTHTTP_MEMBERS=f"127.0.0.1:{free_ports(1)[0]}"),
        _variables_read() as variables,
        rafthttp.Client(timeout=0.01) as client,
        suppress(rafthttp.TimedOutError),  # nothing listens on that port
    ):
        client.call(_Empty.nothing)
    yield from ((f"rafthttp.Client reads {name}", None) for name in variables)


def _routes() -> Facts:
    node = rafthttp.Node(_Empty)
    applications: dict[str, Any] = {
        "Node.mount": node.mount(Starlette()),
        "admin_app": admin_app(node),
    }
    for name, application in applications.items():
        for route in application.routes:
            for method in getattr(route, "methods", ["WebSocket"]) or ["*"]:
                yield f"{name} serves {method} {route.path}", None


def main() -> None:
    """Print the surface."""
    # The help then has one line for each option, whatever the terminal is.
    os.environ.update(COLUMNS="1000", TERMINAL_WIDTH="1000", TYPER_USE_RICH="1")
    facts = (*_names(Path(sys.argv[1])), *_command("rafthttp"), *_variables(), *_routes())
    print(json.dumps(dict(facts), sort_keys=True))


if __name__ == "__main__":
    main()
