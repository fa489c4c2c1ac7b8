"""Give some fields their earlier types and defaults, in a copy of a core schema of pydantic."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from types import GenericAlias
from typing import Any, Final, NamedTuple

from rafthttp.state.values.annotations.declared import NO_DEFAULT, pydantic_config

_WITH_FIELDS: Final = ("model-fields", "dataclass-args", "typed-dict")
_NO_SCHEMAS: Final = frozenset({"default", "expected", "members", "metadata", "serialization"})
"""These keys of a schema hold values, or what no validator uses."""


class EarlierPart(NamedTuple):
    """What the mark `Was` says about an attribute. The default may be `NO_DEFAULT`."""

    annotation: Any
    default: Any


def with_earlier_parts(schema: Any, parts: Mapping[type, Mapping[str, EarlierPart]]) -> Any:
    """Return a schema in which the parts of some classes are the earlier ones, or None if alike."""
    copied = _copy(schema)
    found = [
        (node, parts[kind])
        for node in _walk(copied)
        if (kind := _declared_class(node.get("cls"))) in parts
    ]
    for node, own_parts in found:
        config = pydantic_config(node["cls"])
        for name, field in _fields_of(node):
            if name in own_parts:
                field["schema"] = _replace(field["schema"], own_parts[name], config)
    return copied if found else None


def _copy(node: Any) -> Any:
    if type(node) in (list, tuple):
        return type(node)(map(_copy, node))
    if type(node) is not dict:
        return node
    return {key: value if _is_data(node, key) else _copy(value) for key, value in node.items()}


def _is_data(node: dict[Any, Any], key: Any) -> bool:
    return key in _NO_SCHEMAS and isinstance(node.get("type"), str)  # a field may have such a name


def _walk(node: Any) -> Iterator[dict[str, Any]]:
    if type(node) is dict:
        yield node
        node = [value for key, value in node.items() if not _is_data(node, key)]
    if type(node) in (list, tuple):
        for child in node:
            yield from _walk(child)


def _declared_class(kind: Any) -> Any:
    if not isinstance(kind, type):
        return None
    return getattr(kind, "__pydantic_generic_metadata__", {}).get("origin") or kind


def _fields_of(node: dict[str, Any]) -> list[tuple[str, dict[str, Any]]]:
    """Return the fields in the schema of a class, which its validators may enclose."""
    if node.get("root_model"):
        return [("root", node)]
    while node["type"] not in _WITH_FIELDS:
        if "schema" not in node:
            return []
        node = node["schema"]
    fields = node["fields"]
    return list(fields.items()) if type(fields) is dict else [(one["name"], one) for one in fields]


def _replace(node: dict[str, Any], part: EarlierPart, config: Any) -> dict[str, Any]:
    """Return the schema of a field with its earlier type. Its `field_validator`s stay."""
    if node["type"] == "default":
        node = node | {"schema": _replace(node["schema"], part, config)}
        if part.default is not NO_DEFAULT:
            node = {key: node[key] for key in node if not key.startswith("default_factory")}
            node["default"] = part.default
        return node
    function = node.get("function", {}).get("function") if "schema" in node else None
    if isinstance(getattr(function, "__self__", None), type):
        return node | {"schema": _replace(node["schema"], part, config)}
    from pydantic import TypeAdapter
    from pydantic_core import core_schema

    # For a bare class with fields, an adapter takes no configuration.
    in_tuple: Any = GenericAlias(tuple, (part.annotation,))
    adapter = TypeAdapter[Any](in_tuple, config=config)

    def validate(value: Any) -> Any:
        return adapter.validate_python((value,))[0]

    return dict(core_schema.no_info_plain_validator_function(validate))
