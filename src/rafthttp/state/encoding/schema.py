"""What the program of one member knows of its state machines, as it stands in the log.

A change of commands or rules takes effect when every member runs a program that knows it. Then the
schemas of these programs are written to the log, and are the active ones from there on. That entry,
the activation, is always in format 1, so that every release can tell whether it may go on.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final, TypeAlias

import msgspec

from rafthttp.state.encoding.context import DecimalSettings
from rafthttp.state.values.annotations.descriptions import Classes, Fields

Shape: TypeAlias = dict[str, Any]
"""A type as format 1 describes it."""

FORMAT_2: Final = "format 2"
"""The key of the `Schema` that holds the descriptions of format 2. Its `version` counts their
activations, and its `fields` have each `Description` under the prefix of its state machine."""

_WAS_FORMAT_1: Final = "format 1"
"""Is among the `commands` of that `Schema` if the cluster did not begin with format 2."""
_REMOVED: Final = "removed"
"""Is among them with the names of the commands that were once active."""


@dataclass
class Schema:
    """The rules, fields and commands of a state machine in one program, in format 1.

    Attributes:
        version: Of the rules (`StateMachine.version`).
        fields: The types of the fields, as one object.
        commands: By the name in the log: the types of the arguments, as an object that also has the
            type of the result, under the name `return`.
    """

    version: int
    fields: Shape
    commands: dict[str, Shape]


Schemas: TypeAlias = dict[str, Schema]
"""The schemas of a program's state machines by the prefix of their commands, and `FORMAT_2`."""


class Description(msgspec.Struct, omit_defaults=True):
    """The rules, fields, commands and classes of a state machine in one program, in format 2.

    Attributes:
        version: Of the rules (`StateMachine.version`).
        fields: By name.
        commands: By the name in the log: the arguments, and the result under the name `return`.
        classes: By their stored names.
        decimals: With which commands compute. Only an activation has them, and only for the
            application. They are no part of the `digest`: all copies use those of the leader.
    """

    version: int
    fields: Fields
    commands: dict[str, Fields]
    classes: Classes
    decimals: DecimalSettings | None = None


class _Activation(msgspec.Struct):
    schemas: dict[str, Schema]


_decode_activation: Final = msgspec.msgpack.Decoder(_Activation).decode


def schemas_in(arguments: bytes) -> Schemas:
    """Return the schemas in the encoded arguments of an activation."""
    return _decode_activation(arguments).schemas


def descriptions_in(schemas: Schemas) -> dict[str, Description]:
    """Return the descriptions of format 2, or raise `msgspec.ValidationError`."""
    return msgspec.convert(schemas[FORMAT_2].fields, dict[str, Description])


def with_descriptions(
    active: Schemas, descriptions: Mapping[str, Description], commands: Iterable[str]
) -> Schemas:
    """Return the schemas that make descriptions of format 2 active.

    A release that only has format 1 must accept the first of them, and then find that it cannot go
    on. So they have its shapes unchanged, and higher versions. With other shapes it would ignore
    the activation, and skip all later commands.

    Args:
        active: the active schemas.
        descriptions: of this program.
        commands: the names of the active commands.
    """
    is_switch = bool(active) and FORMAT_2 not in active
    schemas = {
        prefix: Schema(one.version, active[prefix].fields, active[prefix].commands)
        if is_switch
        else Schema(one.version, {"object": {}}, {})
        for prefix, one in descriptions.items()
    }
    plain = msgspec.msgpack.decode(msgspec.msgpack.encode(descriptions))
    marks: dict[str, Shape] = {_WAS_FORMAT_1: {}} if was_format_1(active) else {}
    kept = {name for one in descriptions.values() for name in one.commands}
    if removed := {*removed_commands(active), *commands} - kept:
        marks[_REMOVED] = dict.fromkeys(sorted(removed))
    return {**schemas, FORMAT_2: Schema(count_activations(active) + 1, plain, marks)}


def removed_commands(active: Schemas) -> Iterable[str]:
    """Return the names of the commands that an activation in format 2 has removed."""
    return active[FORMAT_2].commands.get(_REMOVED, ()) if FORMAT_2 in active else ()


def was_format_1(active: Schemas) -> bool:
    """Return whether a snapshot in format 1 may have had a part in the state of some copy."""
    return _WAS_FORMAT_1 in active[FORMAT_2].commands if FORMAT_2 in active else bool(active)


def count_activations(schemas: Schemas) -> int:
    """Return how many activations in format 2 have led to these schemas."""
    return schemas[FORMAT_2].version if FORMAT_2 in schemas else 0


def digest(descriptions: Mapping[str, Description]) -> bytes:
    """Return 16 bytes that are equal if the descriptions are."""
    return hashlib.sha256(msgspec.msgpack.encode(descriptions, order="deterministic")).digest()[:16]
