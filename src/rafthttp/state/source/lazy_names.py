"""Load the application's modules that some code names through a lazy import.

A process may or may not have used such a name yet. Once it is loaded, each process sees what an
ordinary import would have given it. Libraries stay unloaded, because their source does not count.
"""

import ast
import sys
from collections.abc import Iterator
from contextlib import suppress
from importlib.util import find_spec, resolve_name
from types import LazyImportType
from typing import Any

from rafthttp.interpreter.lazy_imports import is_waiting
from rafthttp.state.source.files import Namespace, find_module, is_of_application
from rafthttp.state.source.names import find_name, load_name
from rafthttp.state.source.scopes import Scope, imported_name


class ImportNeededError(Exception):
    """Some code names a module that is not loaded, and it is too early to load it."""


class LazyNames:
    """Chooses the lazy names that a checksum needs. A method may raise `UnresolvedNameError`.

    Args:
        machine: the class of the application's state machine.
        may_import: if False, the methods raise `ImportNeededError` in place of an import.
    """

    def __init__(self, machine: type, *, may_import: bool) -> None:
        self._machine = machine
        self._may_import = may_import

    def load_global(self, scope: Scope, name: str) -> Any:
        """Carry out the imports that give a name its value in a module, and return that value."""
        value = scope.module.get(name)
        for module_name in _list_imported_modules(scope, name):
            self.load_module(module_name)
            if type(value) is LazyImportType and self._is_of_application(module_name):
                self._check_may_import()
                value = find_name(scope.module, name)
        return value

    def load_module(self, name: str) -> None:
        """Load a module if a lazy import names it."""
        if is_waiting(name) and self._is_of_application(name):
            self._check_may_import()
            load_name(name)

    def _is_of_application(self, name: str) -> bool:
        package = name.partition(".")[0]
        module: Namespace = find_module(package)
        if package not in sys.modules and (spec := find_spec(package)):
            module = {"__name__": package, "__file__": spec.origin}
        return is_of_application(module, self._machine)

    def _check_may_import(self) -> None:
        if not self._may_import:
            raise ImportNeededError


def _list_imported_modules(scope: Scope, name: str) -> Iterator[str]:
    """Yield the modules in the import statements that bind a name."""
    for node in (*scope.bindings.get(name, ()), *scope.bindings.get("*", ())):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names if imported_name(alias) == name)
        elif isinstance(node, ast.ImportFrom):
            relative_name = "." * node.level + (node.module or "")
            with suppress(ImportError):  # another branch has imported the name
                yield resolve_name(relative_name, scope.module.get("__package__"))
