"""List the names that a function uses, except for those that only serve a logger."""

import ast
import logging
import time
import typing
from collections.abc import Iterator
from types import FunctionType
from typing import Final, Literal, NamedTuple

from rafthttp.state.checks.determinism.objects import Objects, class_of

_LOG_METHODS: Final = frozenset(
    {"debug", "info", "warning", "warn", "error", "exception", "critical", "log"}
)
_DERIVING_METHODS: Final = frozenset({"bind", "new", "unbind", "try_unbind", "opt", "getChild"})
"""These methods of a logger return another logger."""
_LOG_PACKAGES: Final = ("structlog", "loguru")
_STOPWATCHES: Final = (time.perf_counter, time.perf_counter_ns)
_NEVER_RUN: Final = ("annotation", "returns", "type_params")
"""These fields of a node have annotations."""

type Role = Literal["value", "holder", "type"]
"""How an expression is used: as any value, before a dot, or to test the class of an object."""


class Use(NamedTuple):
    """A name, an attribute or a call."""

    node: ast.Name | ast.Attribute | ast.Call
    role: Role


def list_uses(objects: Objects) -> list[Use]:
    """Return the uses in the body of a function, in the order of its source."""
    body = objects.function.definition.body
    statements: list[ast.AST] = [*body] if isinstance(body, list) else [body]
    uses = list(_walk(statements, objects))
    stopwatches = _find_stopwatches(uses, objects)
    return [use for use in uses if use.node not in stopwatches]


def _walk(nodes: list[ast.AST], objects: Objects) -> Iterator[Use]:
    waiting: list[tuple[ast.AST, Role]] = [(node, "value") for node in reversed(nodes)]
    while waiting:
        node, role = waiting.pop()
        if isinstance(node, ast.Call) and _is_logging(node, objects):
            # `:=` takes a value out of the arguments.
            parts = [one for one in ast.walk(node) if isinstance(one, ast.NamedExpr)]
            waiting += [(part, "value") for part in parts]
            continue
        match node:
            case ast.Name(ctx=ast.Load()) | ast.Attribute() | ast.Call():
                yield Use(node, role)
        waiting += reversed(_list_parts(node, role, objects))


def _list_parts(node: ast.AST, role: Role, objects: Objects) -> list[tuple[ast.AST, Role]]:
    match node:
        case ast.Attribute():
            return [(node.value, "holder")]
        case ast.Call():
            return _list_parts_of_call(node, objects)
        case ast.MatchClass():
            return [(one, "type") for one in ast.iter_child_nodes(node)]
        case ast.ExceptHandler(type=ast.expr() as caught):
            return [(caught, "type"), *((statement, "value") for statement in node.body)]
        case ast.Compare():
            return [(one, "type") for one in (node.left, *node.comparators)]
        case ast.Subscript():
            return [(node.value, role), (node.slice, "type")]
    is_union = role == "type" and isinstance(node, ast.Tuple | ast.BinOp)
    return [
        (part, "type" if is_union else "value")
        for field, value in ast.iter_fields(node)
        if field not in _NEVER_RUN
        for part in (value if isinstance(value, list) else [value])
        if isinstance(part, ast.AST)
    ]


def _list_parts_of_call(call: ast.Call, objects: Objects) -> list[tuple[ast.AST, Role]]:
    """Leave out the name of the function, for which the call itself stands."""
    parts: list[tuple[ast.AST, Role]] = [(call.func, "holder")]
    if isinstance(call.func, ast.Name | ast.Attribute):
        parts = _list_parts(call.func, "holder", objects)
    takes_types = _calls(call, (isinstance, issubclass, type, super, typing.cast), objects)
    role: Role = "type" if takes_types else "value"
    return parts + [(argument, role) for argument in (*call.args, *call.keywords)]


def _is_logging(call: ast.Call, objects: Objects) -> bool:
    match call.func:
        case ast.Attribute(value=holder, attr=name) if name in _LOG_METHODS | _DERIVING_METHODS:
            return _is_logger(holder, objects)
    return False


def _is_logger(node: ast.expr, objects: Objects, variables: tuple[str, ...] = ()) -> bool:
    """Return whether an expression is a logger, provided that some local variables are."""
    function = objects.function
    match node:
        case ast.Call(func=ast.Attribute(value=parent, attr=name)) if name in _DERIVING_METHODS:
            return _is_logger(parent, objects, variables)
        case ast.Call() if type(getter := objects.find(node.func)) is FunctionType:
            if getter.__module__.partition(".")[0] in _LOG_PACKAGES:  # such as `get_logger`
                return True
        case ast.Name(id=name) if node not in function.outer_uses:
            values = [
                one.value
                for one in function.nodes
                if isinstance(one, ast.Assign) and getattr(one.targets[0], "id", None) == name
            ]
            if len(values) == function.local_names.count(name):  # it gets no other value
                assumed = (*variables, name)
                return name in variables or all(_is_logger(one, objects, assumed) for one in values)
    found = objects.find(node)
    kind = class_of(found)
    return (
        found is logging
        or issubclass(kind, logging.Logger | logging.LoggerAdapter)
        or kind.__module__.partition(".")[0] in _LOG_PACKAGES
    )


def _find_stopwatches(uses: list[Use], objects: Objects) -> set[ast.AST]:
    """Return the calls of `perf_counter` whose value only loggers get, through local variables."""
    targets: dict[ast.AST, str] = {}
    escaping: set[str] = set()
    for node in objects.function.nodes:
        match node:
            case ast.Global() | ast.Nonlocal():
                escaping.update(node.names)
            case (
                ast.Assign(targets=[ast.Name(id=name)], value=value)
                | ast.AnnAssign(target=ast.Name(id=name), value=ast.expr() as value)
            ):
                targets |= dict.fromkeys(_list_operands(value, objects), name)

    def escapes(node: ast.AST) -> bool:
        return node not in targets or targets[node] in escaping

    reads = [use.node for use in uses if isinstance(use.node, ast.Name)]
    while further := {read.id for read in reads if escapes(read)} - escaping:
        escaping |= further
    calls = [use.node for use in uses if isinstance(use.node, ast.Call) and not escapes(use.node)]
    return {call for call in calls if _calls(call, _STOPWATCHES, objects)}


def _list_operands(value: ast.expr, objects: Objects) -> list[ast.expr]:
    """Return the parts of an expression from which arithmetic alone makes its value."""
    match value:
        case ast.BinOp():
            return _list_operands(value.left, objects) + _list_operands(value.right, objects)
        case ast.Call(args=[number, *_]) if _calls(value, (round, int), objects):
            return _list_operands(number, objects)
    return [value]


def _calls(call: ast.Call, functions: tuple[object, ...], objects: Objects) -> bool:
    callee = objects.find(call.func)
    return any(callee is function for function in functions)
