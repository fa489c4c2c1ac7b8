"""`Schema`: what the program of one member knows of a state machine.

A change of commands or rules takes effect when every member runs a program that knows it. Then the
schema of these programs is written to the log, and is the active one from there on.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from typing import Any, TypeAlias

from rafthttp.state.shapes import Shape, first_difference, is_dict, is_list
from rafthttp.state.values import ENCODER


@dataclass
class Schema:
    """The rules, fields and commands of a state machine in one program.

    Attributes:
        version: Of the rules (`StateMachine.version`).
        fields: The types of the fields, as one object.
        commands: By the name in the log: the types of the arguments, as an object that also has the
            type of the result, under the name `return`.
    """

    version: int
    fields: Shape
    commands: dict[str, Shape]

    def why_unfit(self, active: Schema, name: str) -> str | None:
        """Say why a program with this schema cannot run while another is active, or return None.

        Args:
            active: The schema that is active in the cluster.
            name: The name of the state machine, for the text.
        """
        if self.version < active.version:
            return f"version {active.version} of {name} is active, and it has {self.version}"
        found = first_difference(self.fields, active.fields, name)
        for command, shape in active.commands.items():
            if command in self.commands:
                own = self.commands[command]
                found = found or first_difference(own, shape, f"{name}.{command}()")
            elif self.version == active.version:
                found = found or f"{name}.{command}() is missing"
        return found


Schemas: TypeAlias = dict[str, Schema]
"""The schemas of all state machines of a program, by the prefix of their commands."""


def digest(schemas: Schemas) -> bytes:
    """Return 16 bytes that are equal if the schemas are."""
    ordered = {
        prefix: Schema(one.version, _sorted(one.fields), _sorted(one.commands))
        for prefix, one in sorted(schemas.items())
    }
    return hashlib.sha256(ENCODER.encode(ordered)).digest()[:16]


def _sorted(value: object) -> Any:
    """Sort all dictionaries. msgspec only sorts text keys, and a default may have others."""
    if is_dict(value):
        return {key: _sorted(value[key]) for key in sorted(value, key=str)}
    return [_sorted(item) for item in value] if is_list(value) else value
