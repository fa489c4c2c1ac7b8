"""List what a version of the package offers to its users, and find what another version lacks.

`python -m harness.release_surface DIRECTORY` prints the surface of the `rafthttp` that it imports,
as JSON. The directory has the manual and the examples of a release: the modules that they import
from are the public ones.
"""

from __future__ import annotations

import ast
import asyncio
import enum
import inspect
import io
import json
import os
import re
import runpy
import sys
import textwrap
from collections.abc import Generator, Iterator
from contextlib import contextmanager, redirect_stdout, suppress
from importlib import import_module
from pathlib import Path
from typing import Any, Final, TypeAlias
from unittest.mock import patch

from starlette.applications import Starlette

import rafthttp
from harness.servers.ports import free_ports
from rafthttp.admin import admin_app

Parameters: TypeAlias = list[tuple[str, str, bool]]
"""The name and the kind of each parameter, and whether it is required."""

Surface: TypeAlias = dict[str, Parameters | None]
"""Facts such as `rafthttp.Node.call` or `rafthttp serve --id`. Functions have parameters."""

_Facts: TypeAlias = Iterator[tuple[str, Parameters | None]]

_IMPORT: Final = re.compile(r"^ *from (rafthttp[\w.]*) import ([\w, ]+)", re.MULTILINE)
_ERRORS: Final = "rafthttp.raft.errors"
_PROTOCOL_METHOD: Final = re.compile(r"__(init|call|a?enter|a?exit|a?iter|a?next|len|contains)__")
_POSITIONAL: Final = ("POSITIONAL_ONLY", "POSITIONAL_OR_KEYWORD")
_VARIABLE: Final = ("VAR_POSITIONAL", "VAR_KEYWORD")


def lacking(old: Surface, new: Surface) -> list[str]:
    """Return what a user of the old surface would miss in the new one."""
    found: list[str] = []
    for fact, parameters in old.items():
        if fact not in new:
            found.append(f"gone: {fact}")
        elif parameters is not None:
            found += (f"{fact}: {one}" for one in _unfit(parameters, new[fact] or []))
    return sorted(found)


def _unfit(old: Parameters, new: Parameters) -> Iterator[str]:
    """Yield the reasons why a call that fits the old parameters may not fit the new ones."""
    by_name = {name: (place, kind, required) for place, (name, kind, required) in enumerate(new)}
    for place, (name, kind, _) in enumerate(old):
        if name not in by_name:
            yield f"{name} is gone"
            continue
        new_place, new_kind, _ = by_name[name]
        if new_kind != kind and (kind in _VARIABLE or new_kind != "POSITIONAL_OR_KEYWORD"):
            yield f"{name} has become {new_kind}"
        elif kind in _POSITIONAL and new_place != place:
            yield f"{name} has moved"
    were_required = {name for name, _, required in old if required}
    for name, _, required in new:
        if required and name not in were_required:
            yield f"{name} is required now"


def _public_names(release: Path) -> Iterator[tuple[str, Any]]:
    """Yield the names that the modules export, or else those that the manual imports."""
    imported: dict[str, set[str]] = {_ERRORS: set()}
    for page in (*release.rglob("*.md"), *release.glob("examples/**/*.py")):
        for module_name, names in _IMPORT.findall(page.read_text("utf-8")):
            imported.setdefault(module_name, set()).update(names.replace(",", " ").split())
    for module_name, names in imported.items():
        try:
            module = import_module(module_name)
        except ModuleNotFoundError:
            continue  # `lacking` reports each of its names
        if module_name == _ERRORS:
            names.update(name for name, one in vars(module).items() if _is_own_class(one))
        for name in names.union(getattr(module, "__all__", ())):
            if not name.startswith("_") and hasattr(module, name):
                yield f"{module_name}.{name}", getattr(module, name)


def _is_own_class(value: object) -> bool:
    return isinstance(value, type) and value.__module__.startswith("rafthttp")


def _names(release: Path) -> _Facts:
    public = dict(_public_names(release))
    for name, value in public.items():
        if not _is_own_class(value):
            yield from _function(name, value)
            continue
        yield from _class(name, value)
        for other, base in public.items():
            if base is not value and any(base is one for one in value.__mro__):
                yield f"{name} is a {other}", None
    # Users get these two from attributes, and never import their classes.
    yield from _function("rafthttp.Node.job()", rafthttp.Node(_Empty).job.__call__)
    entry = inspect.get_annotations(vars(rafthttp.StateMachine)["entry"].fget, eval_str=True)
    for name in _attributes(entry["return"]):
        if not name.startswith("_"):
            yield f"rafthttp.StateMachine.entry.{name}", None


def _function(name: str, value: Any) -> _Facts:
    if not inspect.isfunction(value) and not inspect.ismethod(value):
        yield name, None
        return
    yield name, _parameters(value)
    yield f"{name} is {'async' if inspect.iscoroutinefunction(value) else 'not async'}", None


def _parameters(function: Any) -> Parameters:
    return [
        (one.name, one.kind.name, one.default is one.empty and one.kind.name not in _VARIABLE)
        for one in inspect.signature(function).parameters.values()
    ]


def _class(name: str, cls: Any) -> _Facts:
    try:
        yield name, _parameters(cls)
    except ValueError:  # it has the constructor of a built-in class
        yield name, None
    for attribute in _attributes(cls) - {"__init__"}:
        yield from _function(f"{name}.{attribute}", getattr(cls, attribute, None))
    if issubclass(cls, enum.Enum):
        for member in cls:
            yield f"{name}.{member.name} = {member.value!r}", None


def _attributes(cls: type) -> set[str]:
    """Return the public attributes of a class, with those that its methods give to `self`."""
    names: set[str] = set()
    for base in filter(_is_own_class, cls.__mro__):
        names.update(vars(base), inspect.get_annotations(base))
        for function in filter(inspect.isfunction, vars(base).values()):
            with suppress(OSError):  # `dataclass` and `NamedTuple` make methods without a source
                names.update(
                    node.attr
                    for node in ast.walk(ast.parse(textwrap.dedent(inspect.getsource(function))))
                    if isinstance(node, ast.Attribute)
                    and isinstance(node.ctx, ast.Store)
                    and ast.unparse(node.value) == "self"
                )
    return {name for name in names if not name.startswith("_") or _PROTOCOL_METHOD.fullmatch(name)}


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


def _command(*words: str) -> _Facts:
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


def _variables() -> _Facts:
    async def start_and_stop() -> None:
        async with rafthttp.Node(_Empty):
            pass

    with _variables_read() as variables:
        asyncio.run(start_and_stop())
    yield from ((f"rafthttp.Node reads {name}", None) for name in variables)
    with (
        patch.dict(os.environ, RAFTHTTP_MEMBERS=f"127.0.0.1:{free_ports(1)[0]}"),
        _variables_read() as variables,
        rafthttp.Client(timeout=0.01) as client,
        suppress(rafthttp.TimedOutError),  # nothing listens on that port
    ):
        client.call(_Empty.nothing)
    yield from ((f"rafthttp.Client reads {name}", None) for name in variables)


def _routes() -> _Facts:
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
