"""Find the functions and constants of the application that decide what each command does.

Annotations, marks and imports do not count: the description of a class has its types, and a class
may move. Neither does the body of a task that a command enqueues.
"""

from __future__ import annotations

import ast
import copy
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Any, Final, NamedTuple

import msgspec

from rafthttp.state.source.scopes import Scope
from rafthttp.state.source.syntax import checksum_of
from rafthttp.state.source.used_code import UsedCode

_OWN_DECORATORS: Final = frozenset({"command", "query", "migration"})
_AFTER_INIT: Final = ("model_post_init", "__attrs_post_init__")
_BLOCKS: Final = ("body", "handlers", "cases", "orelse", "finalbody")
_SELF: Final = "self."
"""Stands before a name that the code has looked up on the state machine itself."""


class Piece(msgspec.Struct, array_like=True):
    """A function or an assignment that commands use. Clusters store it.

    Attributes:
        name: that it defines. A command has its name in the log.
        checksum: of its source.
        shape: a checksum that ignores all names, so that no rename changes it.
        declared: those of its names that belong to a field, an attribute, an argument, a command or
            a class of the state.
        parameters: their names, or None if it is no function.
        statements: those of a function, each by its shape and the parameters that it depends on.
        commands: that use it.
    """

    name: str
    checksum: str
    shape: str
    declared: list[str]
    parameters: list[str] | None
    statements: list[tuple[str, list[str]]]
    commands: list[str]


class Statement(NamedTuple):
    """One statement of a function.

    Attributes:
        syntax: without its body, if it has one.
        parameters: those that decide what it does, or whether it runs.
        origins: for each variable in it, the parameters that this depends on.
    """

    syntax: ast.AST
    parameters: list[str]
    origins: dict[str, set[str]]


def list_pieces(
    machine: type,
    commands: dict[str, Callable[..., Any]],
    classes: Iterable[type],
    declared: Collection[str],
) -> list[tuple[Piece, ast.AST]]:
    """Return the pieces of some commands with their syntax, or raise `NoSourceError`.

    Args:
        machine: the class of the state machine.
        commands: the functions, by their names in the log.
        classes: whose objects are in the state, or in arguments.
        declared: see `Piece`.
    """
    code = _CommandCode(machine, [machine, *classes], declared)
    log_names = {function.__name__: name for name, function in commands.items()}
    pieces: dict[ast.AST, Piece] = {}
    for name, function in commands.items():
        for node in code.collect_for(function):
            if node not in pieces:
                pieces[node] = _describe(node, declared, log_names)
            pieces[node].commands.append(name)
    pairs = [(piece, node) for node, piece in pieces.items()]
    return sorted(pairs, key=lambda pair: (pair[0].name, pair[0].checksum, pair[0].commands))


class _CommandCode(UsedCode):
    """Collects the statements of one command after another, and reads each module once."""

    def __init__(self, machine: type, kinds: list[type], declared: Collection[str]) -> None:
        super().__init__(machine)
        self._kinds = kinds
        self._class_names = {kind.__name__ for kind in kinds}
        self._declared = declared
        self._stripped: dict[ast.AST, ast.AST] = {}

    def collect_for(self, function: Callable[..., Any]) -> set[ast.AST]:
        self.clear()
        for kind in self._kinds:
            self.add_class(kind, [])
        self.add_function(function)
        return self.collect()

    def _add(self, scope: Scope, node: ast.AST) -> None:
        is_declaration = (
            isinstance(scope.node, ast.ClassDef)
            and isinstance(node, ast.AnnAssign)
            and (node.value is None or _name_of(node) in self._declared)
        )
        # A call such as `NamedTuple(…)` declares a class, too.
        is_class = isinstance(node, ast.Assign) and _name_of(node) in self._class_names
        if is_declaration or is_class or _is_task(node):
            return
        if node not in self._stripped:
            self._stripped[node] = _Stripper().visit(copy.deepcopy(node))
        stripped = self._stripped[node]
        if not isinstance(node, ast.expr):  # a base class only leads to further methods
            self._nodes.add(stripped)
        is_function = isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        local_names = _list_local_names(stripped) if is_function else set()
        for inner in _walk_without_tasks(stripped):
            if isinstance(inner, ast.Attribute):
                self._attributes.add(inner.attr)
                if _is_self(inner.value):
                    self._names += [(one, _SELF + inner.attr) for one in self._holders.values()]
            elif isinstance(inner, ast.Name) and inner.id not in local_names:
                self._look_up(scope, inner.id)
            if (
                isinstance(inner, ast.Name | ast.Attribute)
                and _last_name(inner) in self._class_names
            ):
                self._add_validators(_last_name(inner))

    def _add_validators(self, class_name: str) -> None:
        """Add what pydantic or attrs call when a command builds an object of a class."""
        kinds = [kind for kind in self._kinds if kind.__name__ == class_name]
        bases = {base.__name__ for kind in kinds for base in kind.__mro__}
        for holder in self._holders.values():
            if getattr(holder.node, "name", None) in bases:
                self._names += [
                    (holder, name)
                    for name, nodes in holder.bindings.items()
                    if name in _AFTER_INIT or any(map(_is_validator, nodes))
                ]

    def _follow(self, scope: Scope, name: str) -> None:
        # `orders.get(…)` calls no query `get`.
        if not any(map(_has_own_decorator, scope.bindings.get(name, ()))):
            super()._follow(scope, name.removeprefix(_SELF))


class _Stripper(ast.NodeTransformer):
    """Removes from a statement what cannot change the effect of a command."""

    def visit_FunctionDef(self, node: ast.FunctionDef) -> ast.AST:
        node.decorator_list = [one for one in node.decorator_list if not _is_own_decorator(one)]
        node.returns = None
        return self.generic_visit(node)

    def visit_arg(self, node: ast.arg) -> ast.AST:
        return ast.arg(node.arg)

    def visit_AnnAssign(self, node: ast.AnnAssign) -> ast.AST | None:
        return ast.Assign([node.target], self.visit(node.value)) if node.value else None

    def visit_Import(self, _: ast.Import) -> None:
        return None

    def visit_ImportFrom(self, _: ast.ImportFrom) -> None:
        return None


def _describe(node: ast.AST, declared: Collection[str], log_names: dict[str, str]) -> Piece:
    name = _name_of(node)
    unnamed = copy.deepcopy(node)
    parameters = None
    statements = []
    if isinstance(unnamed, ast.FunctionDef | ast.AsyncFunctionDef):
        unnamed.name = ""
        parameters = list_parameters(unnamed)
        statements = [(shape_of(one.syntax), one.parameters) for one in list_statements(unnamed)]
        if name in log_names:  # the description has the arguments of a command
            name = log_names[name]
            del unnamed.args
    checksum = checksum_of(unnamed)
    names = _erase_names(unnamed)
    own_declared = sorted(one for one in names if one in declared)
    return Piece(name, checksum, checksum_of(unnamed), own_declared, parameters, statements, [])


def list_parameters(function: ast.FunctionDef | ast.AsyncFunctionDef) -> list[str]:
    """Return the names of a function's parameters."""
    return [inner.arg for inner in ast.walk(function.args) if isinstance(inner, ast.arg)]


def list_statements(function: ast.FunctionDef | ast.AsyncFunctionDef) -> list[Statement]:
    """Take a copy of a function apart into its statements."""
    origins = {parameter: {parameter} for parameter in list_parameters(function)}
    return list(_split_block(copy.deepcopy(function.body), origins, set()))


def _split_block(
    block: list[Any], origins: dict[str, set[str]], conditions: set[str]
) -> Iterator[Statement]:
    """Yield the statements of a block, and those in their bodies.

    Args:
        block: its statements, or the clauses of a `try` or a `match`.
        origins: for each variable, the parameters that it depends on. This adds to it.
        conditions: the parameters that decide whether the block runs.
    """
    for statement in block:
        if isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant):
            continue  # a docstring
        inner_blocks = [vars(statement).pop(field, []) for field in _BLOCKS]
        names = [one for one in ast.walk(statement) if isinstance(one, ast.Name)]
        own_origins = {one.id: origins[one.id] for one in names if one.id in origins}
        used = conditions.union(*own_origins.values())
        for one in names:
            if isinstance(one.ctx, ast.Store):
                origins[one.id] = origins.get(one.id, set()) | used
        yield Statement(statement, sorted(used), own_origins)
        for inner_block in inner_blocks:
            yield from _split_block(inner_block, origins, used)


def shape_of(syntax: ast.AST) -> str:
    """Return a checksum that ignores all names."""
    unnamed = copy.deepcopy(syntax)
    _erase_names(unnamed)
    return checksum_of(unnamed)


def _erase_names(node: ast.AST) -> set[str]:
    """Replace each name in a statement, also in a text such as a key. Return the names."""
    names = set()
    for inner in ast.walk(node):
        for field in ("id", "attr", "arg", "value"):
            name = getattr(inner, field, None)
            if isinstance(name, str) and name.isidentifier():
                names.add(name)
                setattr(inner, field, "_")
    return names


def _name_of(node: ast.AST) -> str:
    if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
        return node.name
    return next((inner.id for inner in ast.walk(node) if isinstance(inner, ast.Name)), "")


def _list_local_names(function: ast.AST) -> set[str]:
    nodes = list(ast.walk(function))
    stored = {one.id for one in nodes if isinstance(one, ast.Name) and type(one.ctx) is ast.Store}
    return stored | {one.arg for one in nodes if isinstance(one, ast.arg)}


def _walk_without_tasks(node: ast.AST) -> Iterator[ast.AST]:
    """Yield the nodes of a statement, except those that name the task of an `enqueue`."""
    waiting = [node]
    for inner in waiting:
        yield inner
        children = list(ast.iter_child_nodes(inner))
        if isinstance(inner, ast.Call) and _last_name(inner) == "enqueue" and inner.args:
            children.remove(inner.args[0])
        waiting += children


def _last_name(node: ast.AST) -> str:
    """Return `c` for `c`, `a.b.c` and `a.c(…)`."""
    named = node.func if isinstance(node, ast.Call) else node
    return named.attr if isinstance(named, ast.Attribute) else getattr(named, "id", "")


def _is_self(node: ast.AST) -> bool:
    return _last_name(node) in ("self", "super")


def _is_own_decorator(node: ast.AST) -> bool:
    return _last_name(node) in _OWN_DECORATORS


def _has_own_decorator(node: ast.AST) -> bool:
    return any(map(_is_own_decorator, getattr(node, "decorator_list", ())))


def _is_validator(node: ast.AST) -> bool:
    return any(_last_name(one).endswith("validator") for one in getattr(node, "decorator_list", ()))


def _is_task(node: ast.AST) -> bool:
    return any(_last_name(one) == "task" for one in getattr(node, "decorator_list", ()))
