"""Finds the parts of the log that lack a version, and the operations that nothing applies."""

import ast
import inspect
import sys
from collections.abc import Iterator
from functools import reduce
from types import ModuleType
from typing import Any

from harness.releases.log_parts import Part, list_changes, list_decoded, list_parts, read_record
from rafthttp.features.cluster_state import ClusterState
from rafthttp.state.since import SINCE

RECIPE = 'See "Change what the log has" in docs/internals/recipes.md.'


def find_version_faults() -> list[str]:
    """Return a message for each part whose version is missing, or differs from the releases."""
    record = read_record()
    released = {}
    earlier = 0
    for version, names in record.items():
        released |= dict.fromkeys(names, range(earlier + 1, version + 1))
        earlier = version
    parts = list_parts()
    faults = [f"{name} is gone, but stored logs have it." for name in released if name not in parts]
    reported_owners = set()
    for name, part in parts.items():
        if part.operation:
            fault = _check_operation_field(name, part, released)
        else:
            fault = _check_version(name, part, released.get(name), max(record))
        if fault and part.owner not in reported_owners:
            faults.append(fault)
            if not part.field:  # its fields have the same fault
                reported_owners.add(part.owner)
    return faults


def _check_operation_field(name: str, part: Part, released: dict[str, range]) -> str | None:
    """A released operation can only gain a new operation in a field, since it waits for that."""
    is_new_inner = bool(part.inner) and part.inner not in released
    if name in released or part.operation not in released or is_new_inner:
        return None
    return (
        f"{name} is new, but {part.operation} is released, and earlier members could not decode"
        " it. Leave that class as it was, and add an operation with its own @since."
    )


def _check_version(name: str, part: Part, released_in: range | None, latest: int) -> str | None:
    """`released_in` has the versions that its first release has added, or is None if it is new."""
    constant = f"a constant ..._SINCE = {latest + 1}"
    if ClusterState.version <= latest:
        constant += f", and raise ClusterState.version to {latest + 1}"
    owner = part.owner.__name__
    mark = vars(part.owner).get(SINCE)  # not that of a base class
    if mark is None:
        return (
            f"{name} has no version of its own. Write @since(...) above {owner}, with {constant}."
        )
    version = mark.later_fields.get(part.field, mark.version)
    if released_in is not None:
        if version in released_in:
            return None
        return (
            f"{name} has version {version}, but it came with the release of version"
            f" {released_in[-1]}. Give it its earlier version again."
        )
    if version > ClusterState.version:
        return f"{name} has version {version}, which never becomes active. Use {constant}."
    if version > latest:
        return None
    argument = f"Add {part.field}=... to" if part.field else "Change"
    return (
        f"{name} is new, but has version {version}, which is released without it. {argument} the"
        f" @since of {owner}, with {constant}."
    )


def find_unapplied(feature: str, operations: ModuleType) -> list[str]:
    """Return a message for each operation that would be applied as nothing, or as its base class.

    An operation needs its own method `apply`, or the state must tell it from the others.
    """
    modules = {sys.modules[base.__module__] for base in ClusterState.__mro__[:-1]}
    modules = {module for module in modules if f".{feature}." in module.__name__}
    distinguished = {
        kind for module in modules for kind in list_distinguished(inspect.getsource(module), module)
    }
    decoded = list_decoded(operations)
    faults = []
    for kind in list_changes(operations):
        name = f"{feature}.{kind.__name__}"
        if kind not in decoded:
            faults.append(f"{name} cannot be read from the log. Add it to `Change`.")
        if kind not in distinguished and "apply" not in vars(kind):
            faults.append(
                f"{name} has no effect of its own, so it would be applied as nothing or as its base"
                " class. Give it a `case` in the feature's state.py, above that of any base class,"
                " or a method `apply` if the other operations have one."
            )
    return faults


def list_distinguished(source: str, module: ModuleType) -> Iterator[Any]:
    """Yield the classes that the source of a module names in `isinstance` or a reachable `case`."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Call(func=ast.Name("isinstance"), args=[_, classes]):
                yield from _resolve(classes, module)
            case ast.Match(cases=cases):
                taken: list[type] = []
                for case in cases:
                    kinds = _resolve(case.pattern, module)
                    yield from (kind for kind in kinds if not issubclass(kind, tuple(taken)))
                    if case.guard is None:
                        taken += kinds


def _resolve(tree: ast.AST, module: ModuleType) -> list[type]:
    """Return the classes of a module that an expression or a pattern names."""
    names = [node for node in ast.walk(tree) if isinstance(node, ast.Name | ast.Attribute)]
    paths = [ast.unparse(name).split(".") for name in names]
    values = [
        reduce(lambda owner, name: getattr(owner, name, None), path, module) for path in paths
    ]
    return [value for value in values if isinstance(value, type)]
