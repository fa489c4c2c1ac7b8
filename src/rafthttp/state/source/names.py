"""Find the object for which a name stands, even if its import has not run yet.

A check must give the same verdict before and after the first use of a lazy name. So it loads the
names that the checked code uses, as that code would. It runs no other code of the application.
"""

import ast
import inspect
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property, partial, partialmethod
from importlib import import_module
from types import FunctionType, LazyImportType, MethodType, ModuleType
from typing import Any, Final

from rafthttp.interpreter.lazy_imports import import_name
from rafthttp.state.source.files import Namespace
from rafthttp.state.source.scopes import NoSourceError

UNKNOWN: Final = object()
"""Stands for an object that the source does not show."""


class UnresolvedNameError(NoSourceError):
    """The import behind a name fails, so nothing is known of the code that the name stands for."""


def find_name(names: Namespace, name: str) -> Any:
    """Return the object with a name, or `UNKNOWN`. It may raise `UnresolvedNameError`."""
    found = names.get(name, UNKNOWN)
    return _load(name, found.resolve) if type(found) is LazyImportType else found


def find_in_module(module: Any, name: str) -> Any:
    """Return an attribute of a module, or `UNKNOWN`. It may raise `UnresolvedNameError`."""
    return _load(name, lambda: getattr(module, name, UNKNOWN))


def find_imported(
    statement: ast.Import | ast.ImportFrom, alias: ast.alias, module: Namespace
) -> Any:
    """Return what one item of an import in a function binds, or raise `UnresolvedNameError`."""

    def run_import() -> Any:
        if isinstance(statement, ast.Import):
            return import_module(alias.name) if alias.asname else __import__(alias.name)
        holder = __import__(statement.module or "", module, None, [alias.name], statement.level)
        return getattr(holder, alias.name)

    return _load(alias.name, run_import)


def load_name(name: str) -> None:
    """Import a module, or a name in a module, or raise `UnresolvedNameError`."""
    _load(name, lambda: import_name(name))


def closure_of(function: FunctionType) -> dict[str, Any]:
    """Return the variables that a function takes from the functions around it."""
    found = dict.fromkeys(function.__code__.co_freevars, UNKNOWN)
    for name, cell in zip(list(found), function.__closure__ or (), strict=True):
        with suppress(ValueError):  # the variable has no value
            found[name] = cell.cell_contents
    return found


def list_wrapped(value: Any) -> list[Any]:
    """Return the objects that a wrapper may call. The list may also have None and `UNKNOWN`."""
    kind = type(value)
    if kind in (MethodType, staticmethod, classmethod):
        return [value.__func__]
    if issubclass(kind, property):
        return [value.fget, value.fset]
    if issubclass(kind, cached_property):  # that of a stored class is watched by a subclass
        return [value.func]
    if issubclass(kind, partial | partialmethod):
        return [value.func, *value.args, *value.keywords.values()]
    if kind is FunctionType:  # `singledispatch` keeps the other variants in `registry`
        return [vars(value).get("__wrapped__"), vars(value).get("registry")]
    return [static_attribute(value, "__wrapped__")]


def static_attribute(holder: Any, name: str) -> Any:
    """Return an attribute as its object or class stores it, or `UNKNOWN`. It loads nothing."""
    return inspect.getattr_static(holder, name, UNKNOWN)


def is_class(value: Any) -> bool:
    """Return whether a value is a class. `isinstance` would wake a proxy, such as Django's."""
    return issubclass(type(value), type)


def is_module(value: Any) -> bool:
    """Return whether a value is a module, and wake no proxy."""
    return issubclass(type(value), ModuleType)


def _load(name: str, load: Callable[[], Any]) -> Any:
    try:
        return load()
    except Exception as error:
        raise UnresolvedNameError(
            f"the import of {name} raises {type(error).__name__}: {error}"
        ) from error
