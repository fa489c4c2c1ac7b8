"""Describe classes and functions as facts, and find the facts that another version lacks.

`python -m harness.releases.name_surface [NAME ...]` prints those of `rafthttp.NAME` as JSON, by
default for all of `rafthttp.__all__`. It runs with every release.
"""

from __future__ import annotations

import ast
import enum
import inspect
import json
import re
import sys
import textwrap
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final, TypeAlias

import rafthttp

Parameters: TypeAlias = list[tuple[str, str, bool]]
"""The name and the kind of each parameter, and whether it is required."""

Surface: TypeAlias = dict[str, Parameters | None]
"""Facts such as `rafthttp.Node.call` or `rafthttp serve --id`. Functions have parameters."""

Facts: TypeAlias = Iterator[tuple[str, Parameters | None]]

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


def is_own_class(value: object) -> bool:
    """Return whether this is a class of the package."""
    return isinstance(value, type) and value.__module__.startswith("rafthttp")


def facts_of(public: dict[str, Any]) -> Facts:
    """Yield the facts of these classes, functions and values."""
    for name, value in public.items():
        if not is_own_class(value):
            yield from function_facts(name, value)
            continue
        yield from _class(name, value)
        for other, base in public.items():
            if base is not value and any(base is one for one in value.__mro__):
                yield f"{name} is a {other}", None


def function_facts(name: str, value: Any) -> Facts:
    """Yield the parameters of a function and whether it is async; of other values, the name."""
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


def _class(name: str, cls: Any) -> Facts:
    try:
        yield name, _parameters(cls)
    except ValueError:  # it has the constructor of a built-in class
        yield name, None
    for attribute in attributes(cls) - {"__init__"}:
        yield from function_facts(f"{name}.{attribute}", getattr(cls, attribute, None))
    if issubclass(cls, enum.Enum):
        for member in cls:
            yield f"{name}.{member.name} = {member.value!r}", None


def attributes(cls: type) -> set[str]:
    """Return the public attributes of a class, with those that its methods give to `self`."""
    names: set[str] = set()
    for base in filter(is_own_class, cls.__mro__):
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


if __name__ == "__main__":
    names = sys.argv[1:] or rafthttp.__all__
    print(json.dumps(dict(facts_of({name: getattr(rafthttp, name) for name in names}))))
