"""Find the code that runs when an object is built, and the fields that a call surely passes."""

import ast
import dataclasses
import inspect
from contextlib import suppress
from typing import Any, Final

from rafthttp.state.checks.determinism.objects import Bound, Instance, Objects, attribute_of
from rafthttp.state.source.names import is_class
from rafthttp.state.values.annotations.declared import list_fields

BUILDERS: Final = ("model_validate", "model_validate_json", "model_construct")
"""These methods of a pydantic model build an object, as a call of its class does."""

_HOOKS: Final = ("__init__", "__post_init__", "__attrs_post_init__", "model_post_init")


def list_hooks(kind: type) -> list[Any]:
    """Return the constructor of a class, with its validators and converters."""
    hooks = [attribute_of(Instance(kind), name) for name in _HOOKS]
    hooks.append(Bound(attribute_of(kind, "__new__"), kind))
    if decorators := getattr(kind, "__pydantic_decorators__", None):
        validators = [*decorators.field_validators.values(), *decorators.model_validators.values()]
        hooks += [Bound(validator.func, Instance(kind)) for validator in validators]
    for field in getattr(kind, "__pydantic_fields__", {}).values():
        hooks += [attribute_of(mark, "func") for mark in field.metadata]
    for field in getattr(kind, "__attrs_attrs__", ()):
        hooks += [field.converter, field.validator]
    return hooks


def list_passed(kind: type, call: ast.Call, objects: Objects) -> set[str]:
    """Return the keywords for which a call of a class, or of its builder, shows a value."""
    passed: set[str] = set()
    for keyword in call.keywords:
        passed |= {keyword.arg} if keyword.arg else _list_keys(keyword.value, objects)
    if isinstance(call.func, ast.Attribute) and call.func.attr in BUILDERS:
        return passed.union(*(_list_keys(data, objects) for data in call.args))
    if count := sum(not isinstance(argument, ast.Starred) for argument in call.args):
        with suppress(ValueError):  # the class has no signature
            passed.update(list(inspect.signature(kind).parameters)[:count])
    return passed


def _list_keys(data: ast.expr, objects: Objects) -> set[str]:
    """Return the keys that a dictionary surely has. A variable may have lost any of its keys."""
    match data:
        case ast.Dict():
            keys: set[str] = set()
            for key, value in zip(data.keys, data.values, strict=True):
                if key is None:
                    keys |= _list_keys(value, objects)
                elif isinstance(key, ast.Constant):
                    keys.add(str(key.value))
            return keys
        case ast.BinOp(op=ast.BitOr()):
            return _list_keys(data.left, objects) | _list_keys(data.right, objects)
        case ast.Call(
            func=ast.Attribute(value=ast.Name(id=name), attr="model_dump"),
            keywords=[] | [ast.keyword(arg="mode")],
        ):
            return _list_fields_of_parameter(name, objects)
        case ast.Call(args=[ast.Name(id=name)]) if objects.find(data.func) is dataclasses.asdict:
            return _list_fields_of_parameter(name, objects)
    return set()


def _list_fields_of_parameter(name: str, objects: Objects) -> set[str]:
    function = objects.function
    if function.local_names.count(name) != 1:  # it may have got another object
        return set()
    for node in function.nodes:
        if isinstance(node, ast.arg) and node.arg == name:
            kind = objects.find(node.annotation)
            return set(list_fields(kind)) if is_class(kind) else set()
    return set()
