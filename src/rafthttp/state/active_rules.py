"""`ActiveRules`: what of this program is active in the cluster, while members differ.

In a rolling upgrade, some members run an old program and some a new one. All of them apply the same
entries by the same rules: those of the schemas that were written to the log last.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from contextlib import suppress
from types import MethodType
from typing import Any, Final

from rafthttp.raft.errors import VersionError
from rafthttp.state.machine import StateMachine
from rafthttp.state.methods import Method
from rafthttp.state.results import RESULT
from rafthttp.state.schema import Schemas
from rafthttp.state.shapes import UnknownPartError, decode_plain, is_dict, is_list, reduced
from rafthttp.state.values import ENCODER

ACTIVATE: Final = "raft.activate"
"""The only command that is always active."""

_NEWEST_ITEMS: Final = 8
_ITEM_SIZE_BYTES_MAX: Final = 64 << 10
"""Of bytes in a dictionary. Eight whole values of 16 MiB would hold up heartbeats."""


class ActiveRules:
    """What a program may do while certain schemas are active.

    Args:
        machines: the state machines.
        program: their schemas in this program.
        active: the schemas that are active.

    Attributes:
        active: the active schemas.
        methods: commands that are active, and all queries, by their names in the log.
        by_head: commands that may be applied now, with their bound functions, by `Method.head`.
        refusal: why this program must not apply entries now, or None.
        differ: whether the program knows more than what is active.
    """

    def __init__(self, machines: Sequence[StateMachine], program: Schemas, active: Schemas) -> None:
        self.active = active
        self.differ = active != program
        self._program = program
        self.refusal = self._why_unfit(machines) if self.differ else None
        self.methods: dict[str, tuple[StateMachine, Method]] = {}
        for machine in machines:
            schema = active.get(machine._prefix)
            for name, method in machine._definition.methods.items():
                if name == ACTIVATE or method.is_query or (schema and name in schema.commands):
                    self.methods[name] = (machine, method)
        self.by_head = {
            method.head: (machine, method, MethodType(method.with_values, machine))
            for machine, method in self.methods.values()
            if not method.is_query and self.refusal is None
        }

    def _why_unfit(self, machines: Sequence[StateMachine]) -> str | None:
        for machine in machines:
            schema, name = self.active.get(machine._prefix), type(machine).__name__
            if schema is None:
                continue
            found = self._program[machine._prefix].why_unfit(schema, name)
            if found is None and schema.version < machine.oldest:
                found = (
                    f"version {schema.version} of {name} is active, and this program only has the"
                    f" rules from version {machine.oldest} on"
                )
            if found is not None:
                return f"this program cannot go on with the state of its cluster: {found}"
        return None

    def newest_items(self, machine: StateMachine) -> bytes:
        """Encode the last items of each field, the same on all members if their states are."""
        schema = self.active[machine._prefix]
        own = self._program[machine._prefix].fields["object"]
        parts: list[bytes] = []
        for name, (shape, *_) in schema.fields["object"].items():
            # All members leave out a value that does not fit its type.
            with suppress(Exception):
                part = machine._definition.normalized(name, _newest(getattr(machine, name)))
                if self.differ:
                    part = ENCODER.encode(reduced(decode_plain(part), own[name][0], shape, name))
                parts.append(part)
        return b"".join(parts)

    def is_active(self, name: str) -> bool:
        """Whether a command is active, also if this program does not have it."""
        return any(name in schema.commands for schema in self.active.values())

    def reduce_call(self, machine: StateMachine, method: Method, entry: bytes) -> bytes:
        """Return an encoded call without the arguments that not all members know yet.

        Raises:
            VersionError: the command needs them, or is new itself.
        """
        label = f"{type(machine).__name__}.{method.name}()"
        head = len(method.head)
        active = self.active[machine._prefix].commands.get(method.name)
        try:
            if active is None:
                raise UnknownPartError(label)
            known = reduced(decode_plain(entry[head:]), method.shape, active, label)
            return entry[:head] + ENCODER.encode(known)
        except UnknownPartError as error:
            raise VersionError(
                f"{error} is new, and not all members of the cluster know it yet. Nothing was done."
                " It can be used soon after the last member was started with this release"
            ) from None

    def reduce_answer(self, machine: StateMachine, method: Method, answer: bytes) -> bytes:
        """Return a result as the program gives it that has only what is active."""
        active = self.active.get(machine._prefix)
        if active is None or not answer.startswith(RESULT):
            return answer
        result = {"return": decode_plain(answer[len(RESULT) :])}
        try:
            known = reduced(result, method.shape, active.commands[method.name], "")
            return RESULT + ENCODER.encode(known["return"])
        except UnknownPartError:
            return answer


def _newest(value: Any) -> Any:
    if is_dict(value):
        newest = itertools.islice(reversed(value.items()), _NEWEST_ITEMS)
        return {key: _shortened(item) for key, item in newest}
    return value[-_NEWEST_ITEMS:] if is_list(value) else value


def _shortened(item: Any) -> Any:
    return item[:_ITEM_SIZE_BYTES_MAX] if isinstance(item, bytes) else item
