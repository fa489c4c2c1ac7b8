"""`Versions`: the part of the library's state that says which rules are active."""

from __future__ import annotations

from rafthttp.state.machine import StateMachine, command
from rafthttp.state.schema import Schema, may_follow


class Versions(StateMachine):
    """The schemas that all members know. Their rules apply to each later entry.

    Attributes:
        schemas: see `Schemas`; empty before the first activation.
    """

    schemas: dict[str, Schema]

    @command
    def activate(self, schemas: dict[str, Schema]) -> None:
        """Let new schemas apply from here on, if they include what is active now."""
        if may_follow(schemas, self.schemas):
            self.schemas = schemas

    @command
    def compare(self, parts: list[list[int]]) -> None:
        """Let each copy add these parts of its state to its checksum (`comparison`)."""
