"""Find the source of the application's functions, and what their names stand for.

Nothing here calls the application's code, not even a property or a `__getattr__`.
"""

from __future__ import annotations

import ast
import builtins
import inspect
import linecache
import sys
from collections import ChainMap
from contextlib import suppress
from dataclasses import dataclass
from types import FunctionType
from typing import Any, Final, TypeAlias

from rafthttp.testing.determinism.values import UNKNOWN, Value

Definition: TypeAlias = ast.FunctionDef | ast.Lambda

_WRAPPERS_MAX: Final = 20


@dataclass(eq=False)
class Function:
    """A function with its source.

    Attributes:
        definition: its source.
        file: the path of that.
        outer_names: the objects of its closure, its module and the builtins.
        outer_values: the variables around it, if another function of the command defines it.
        defaults: of its arguments, by name.
    """

    definition: Definition
    file: str
    outer_names: ChainMap[str, Any]
    outer_values: dict[str, Value]
    defaults: dict[str, Value]


class Functions:
    """Reads the functions of one application, and parses each file once.

    The application is all code that is neither installed nor part of Python or raft-http. It also
    includes `package`, which has the state machine and may be installed.
    """

    def __init__(self, package: str) -> None:
        self._package = package
        self._definitions: dict[str, dict[tuple[int, str], list[Definition]]] = {}

    def read(self, wrapper: Any) -> Function | None:
        """Return a function of the application without its decorators. For others, return None."""
        function = _unwrap(wrapper)
        if type(function) is not FunctionType or not self._is_of_application(function):
            return None
        code = function.__code__
        found = self._definitions_in(function).get((code.co_firstlineno, code.co_name), [])
        if len(found) != 1:  # one line may have several lambdas
            return None
        names = ChainMap(_closure_of(function), function.__globals__, vars(builtins))
        positional = reversed(code.co_varnames[: code.co_argcount])
        defaults = dict(zip(positional, reversed(function.__defaults__ or ()), strict=False))
        defaults.update(function.__kwdefaults__ or {})
        if function is not wrapper:  # a decorator may pass further arguments
            defaults.clear()
        values = {name: Value(known=default) for name, default in defaults.items()}
        return Function(found[0], code.co_filename, names, {}, values)

    def _is_of_application(self, function: FunctionType) -> bool:
        package = str(function.__globals__.get("__name__")).partition(".")[0]
        path = function.__code__.co_filename
        if package == "rafthttp" or path.startswith("<"):  # attrs generates its constructors
            return False
        is_installed = "site-packages" in path or "dist-packages" in path
        return package == self._package or not (is_installed or package in sys.stdlib_module_names)

    def _definitions_in(self, function: FunctionType) -> dict[tuple[int, str], list[Definition]]:
        """Return the functions in the file of this one, by their first line and their name."""
        path = function.__code__.co_filename
        if path not in self._definitions:
            self._definitions[path] = {}
            with suppress(SyntaxError):  # the file was edited meanwhile
                tree = ast.parse("".join(linecache.getlines(path, function.__globals__)))
                for node in ast.walk(tree):
                    if isinstance(node, Definition):
                        key = (_first_line(node), getattr(node, "name", "<lambda>"))
                        self._definitions[path].setdefault(key, []).append(node)
        return self._definitions[path]


def static_attribute(holder: Any, name: str) -> Any:
    """Return an attribute as its object or class stores it, or `UNKNOWN`."""
    return inspect.getattr_static(holder, name, UNKNOWN)


def _unwrap(function: Any) -> Any:
    for _ in range(_WRAPPERS_MAX):
        wrapped = static_attribute(function, "__wrapped__")
        if not callable(wrapped):
            break
        function = wrapped
    return function


def _first_line(definition: Definition) -> int:
    decorators = definition.decorator_list if isinstance(definition, ast.FunctionDef) else []
    return decorators[0].lineno if decorators else definition.lineno


def _closure_of(function: FunctionType) -> dict[str, Any]:
    found = dict.fromkeys(function.__code__.co_freevars, UNKNOWN)
    for name, cell in zip(list(found), function.__closure__ or (), strict=True):
        with suppress(ValueError):  # the variable has no value
            found[name] = cell.cell_contents
    return found
