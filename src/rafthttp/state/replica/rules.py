"""The rules for one state machine while a certain schema is active, in either format.

In a rolling upgrade, some members run an old program and some a new one. The new program leaves out
of its entries what the old one does not know, and refuses calls that need it.
"""

from __future__ import annotations

import copy
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from rafthttp.raft.errors import VersionError, describe_error
from rafthttp.state.encoding.context import DecimalSettings
from rafthttp.state.encoding.methods import PLAIN, RETURN, Method
from rafthttp.state.encoding.schema import Description, Schema, changed_defaults
from rafthttp.state.machine import StateMachine
from rafthttp.state.values.annotations.acceptance import advice, is_accepted
from rafthttp.state.values.annotations.admission import Admission
from rafthttp.state.values.annotations.binding import Binding
from rafthttp.state.values.checksums import Checksums
from rafthttp.state.values.format1.methods import RESULT
from rafthttp.state.values.format1.shapes import UnknownPartError, decode_plain, reduced
from rafthttp.state.values.format1.values import ENCODER
from rafthttp.state.values.samples import old_sample
from rafthttp.state.values.table import NotActiveError, Table, UnkeptError

_UNTIL: Final = (
    "Nothing was done. It can be used soon after the last member was started with this release"
)


class Rules:
    """The rules before the first activation: no command is active.

    Attributes:
        version: of the rules that apply.
        commands: the names of the active commands, also of those that this program lacks.
        fields: the names of the active fields, sorted.
        table: has the stored names of this program's classes.
        compared: the same, for snapshots and for the checksums with which copies are compared.
        answers: the same, for the answers of commands, which the table of sessions remembers.
        differ: whether this program knows more than what is active.
        why_unfit: why this program must not apply entries, or None.
        why_too_old: why it must not apply the commands of this state machine, or None. It may
            have the state, and become active.
        decimals: with which commands compute, or None if the log does not say.
        kept_defaults: see `Binding`.
    """

    def __init__(self, machine: StateMachine) -> None:
        self.machine = machine
        self.version = machine.version
        self.commands: Collection[str] = ()
        self.fields: Sequence[str] = ()
        self.table = self.compared = self.answers = machine._definition.table
        self.differ = True
        self.why_unfit: str | None = None
        self.why_too_old: str | None = None
        self.kept_defaults: Collection[tuple[type | str, str]] = ()
        self.decimals: DecimalSettings | None = None

    def description(self) -> Description:
        """Return what this program knows, as an activation has it."""
        return self.machine._definition.describe(self.machine.version, self.table)

    def encode(
        self, method: Method, args: Sequence[Any], kwargs: Mapping[str, Any], is_exact: bool
    ) -> bytes:
        """Return a call as it is written to the log, without what not all members know yet.

        Args:
            method: a command.
            args: its positional arguments.
            kwargs: its keyword arguments.
            is_exact: whether to refuse arguments that the active format would change.

        Raises:
            TypeError: the arguments do not fit the function, or cannot be kept.
            VersionError: the command, or a part of an argument, is new.
        """
        raise _new(method.label)

    def newest_items(self) -> bytes:
        """Encode the last items of each field: the sample until `SMALL_SAMPLES` is active."""
        return b""

    def check_not_too_old(self) -> None:
        """Raise `VersionError` if no command may be written, as this program could not apply it."""
        if self.why_too_old is not None:
            raise VersionError(
                f"{self.why_too_old}. Nothing was done. Commands can be called soon after the last"
                " member was started with this release"
            )

    def _why_too_old(self) -> str | None:
        if self.version >= self.machine.oldest:
            return None
        return (
            f"version {self.version} of {self.machine._definition.name} is active, and this program"
            f" only has the rules from version {self.machine.oldest} on"
        )


class ExactRules(Rules):
    """The rules in format 2."""

    def __init__(self, machine: StateMachine, active: Description, was_format_1: bool) -> None:
        super().__init__(machine)
        definition, name = machine._definition, machine._definition.name
        self.version, self.commands, self.fields = (
            active.version,
            active.commands,
            sorted(active.fields),
        )
        binding = Binding(definition.types, definition.table, active.classes)
        if machine.version < active.version:
            text = f"version {active.version} of {name} is active, and it has {machine.version}"
            binding.differences.append(text)
        binding.add(definition.fields, active.fields, name)
        commands = definition.commands()
        for command, fields in active.commands.items():
            if command in commands:
                binding.add(commands[command].typed(), fields, f"{name}.{command}()")
            elif machine.version == active.version:
                binding.differences.append(f"{name}.{command}() is missing")
        self.table = binding.end(adds_classes=True)
        for command in commands.keys() & active.commands.keys():
            arguments = {
                one: field for one, field in active.commands[command].items() if one != RETURN
            }
            binding.require(arguments, f"{name}.{command}()")
        self.compared, self.answers = _compared(self.table, was_format_1), copy.copy(self.table)
        self.why_unfit = next(iter(binding.differences), None)
        self.why_too_old = self._why_too_old()
        self.decimals, self.kept_defaults = active.decimals, binding.kept_defaults
        self._active, self._own = active, self.description()
        self.differ = self._own != replace(active, decimals=None)

    def encode(
        self, method: Method, args: Sequence[Any], kwargs: Mapping[str, Any], is_exact: bool
    ) -> bytes:
        """Return a call as it is written to the log (`Rules.encode`)."""
        self.check_not_too_old()
        if not self.differ:
            return method.encode(args, kwargs, self.table)
        values = method.bound(args, kwargs)
        active = self._active.commands.get(method.name)
        if active is None:
            raise _new(method.label)
        _leave_out_new(method, values, active)
        try:
            data = method.write(values, self.table)
        except NotActiveError as error:
            raise _new(f"{error} in {method.label}") from None
        own = self._own.commands[method.name]
        by_all = Admission(self.table, self._active.classes).admits
        by_this = Admission(self.table, self._own.classes).admits
        for name, value in values.items():
            if not by_all(active[name].shape, value) and by_this(own[name].shape, value):
                raise _new(f"this value of {method.label}.{name}")
        return method.head + data

    def newest_items(self) -> bytes:
        """Encode the last items of each field (`Rules.newest_items`)."""
        values = vars(self.machine)
        return b"".join(old_sample(self.compared, values.get(name)) for name in self.fields)


class OldRules(Rules):
    """The rules in format 1.

    Attributes:
        program: what format 1 can describe of this program.
    """

    def __init__(self, machine: StateMachine, active: Schema) -> None:
        super().__init__(machine)
        definition = machine._definition
        self.version, self.commands = active.version, active.commands
        self.program = definition.old_schema(machine.version).aligned(active)
        changed = self._accept_defaults(active)
        self.why_unfit = self.program.why_unfit(active, definition.name)
        if changed and self.why_unfit is not None and self.why_unfit.endswith(" another default"):
            self.why_unfit += advice(changed)
        self.why_too_old = self._why_too_old()
        if self.why_unfit is not None and self.why_unfit.endswith(" is missing"):
            self.why_unfit += self._hint()
        self._active = active
        self.compared = _compared(self.table, True)
        self._has_grown = self.program != active

    def _accept_defaults(self, active: Schema) -> list[str]:
        """Give `program` the active default where a change is accepted, and name the others."""
        definition = self.machine._definition
        self.program = program = copy.deepcopy(self.program)
        found = list(changed_defaults(program.fields, active.fields, definition.name))
        for name in sorted(program.commands.keys() & active.commands.keys()):
            where = f"{definition.name}.{name}()"
            found += changed_defaults(program.commands[name], active.commands[name], where)
        # In format 1, the data of such a struct lack each value that was equal to the old default.
        omitted = {
            one.encode_name
            for kind in definition.types.classes
            if issubclass(kind, msgspec.Struct) and kind.__struct_config__.omit_defaults
            for one in msgspec.structs.fields(kind)
        }
        found = [one for one in found if one[0].rpartition(".")[2] not in omitted]
        for where, own, stored in found:
            if is_accepted(where):
                own[1:] = stored[1:]
        return [where for where, *_ in found if not is_accepted(where)]

    def _hint(self) -> str:
        definition = self.machine._definition
        has_all_fields = definition.old_fields.types.keys() == definition.fields.keys()
        if has_all_fields and self.program.commands.keys() == definition.commands().keys():
            return ""
        return (
            ", or has a type that the earlier release of raft-http cannot store. Upgrade raft-http"
            " on all members first, and change the type in a later release"
        )

    def encode(
        self, method: Method, args: Sequence[Any], kwargs: Mapping[str, Any], is_exact: bool
    ) -> bytes:
        """Return a call as it is written to the log (`Rules.encode`)."""
        self.check_not_too_old()
        values, old = method.bound(args, kwargs), method.old()
        active = self._active.commands.get(method.name)
        if old is None or active is None:
            raise _new(method.label)
        _leave_out_new(method, values, old.names.intersection(active["object"]))
        is_plain = False
        with suppress(UnkeptError):  # the earlier release has accepted it
            is_plain = method.write(values, self.table).startswith(PLAIN)
        try:
            data = old.encode(values)
            arriving = old.decode(data)
            if self._has_grown:
                shape = self.program.commands[method.name]
                data = ENCODER.encode(reduced(decode_plain(data), shape, active, method.label))
        except UnknownPartError as part:
            raise _new(str(part)) from None
        except Exception as error:
            raise VersionError(
                f"{method.label} has an argument that an earlier release of raft-http cannot store"
                f" ({describe_error(error)}), and not all members are upgraded yet. {_UNTIL}"
            ) from error
        if not is_plain:
            method.report_changes(values, arriving, is_exact)
        return method.head + data

    def newest_items(self) -> bytes:
        """Encode the last items of each field (`Rules.newest_items`)."""
        fields, own = self.machine._definition.old_fields, self.program.fields["object"]
        parts: list[bytes] = []
        for name, (shape, *_) in self._active.fields["object"].items():
            # All members leave out a value that does not fit its type.
            with suppress(Exception):
                part = fields.newest_items(name, getattr(self.machine, name))
                if self._has_grown:
                    part = ENCODER.encode(reduced(decode_plain(part), own[name][0], shape, name))
                parts.append(part)
        return b"".join(parts)

    def reduce_answer(self, method: Method, answer: bytes) -> bytes:
        """Return a result as the program gives it that has only what is active."""
        if not self._has_grown or not answer.startswith(RESULT):
            return answer
        result = {RETURN: decode_plain(answer[len(RESULT) :])}
        shapes = self.program.commands[method.name], self._active.commands[method.name]
        try:
            return RESULT + ENCODER.encode(reduced(result, *shapes, "")[RETURN])
        except UnknownPartError:
            return answer


def _compared(table: Table, was_format_1: bool) -> Table:
    compared = copy.copy(table)
    compared.compares_copies, compared.is_tolerant = True, was_format_1
    return compared


def _leave_out_new(method: Method, values: dict[str, Any], active: Collection[str]) -> None:
    """Remove the arguments that are not active, or raise `VersionError` if one is needed."""
    for name in [name for name in values if name not in active]:
        value, argument = values.pop(name), method.arguments[name]
        is_same_number = type(value) is int and type(argument.default) is float
        given = float(value) if is_same_number and value == argument.default else value
        if Checksums(method.table).of(given) != Checksums(method.table).of(argument.default):
            raise _new(f"{method.label}.{name}")


def _new(what: str) -> VersionError:
    return VersionError(f"{what} is new, and not all members of the cluster know it yet. {_UNTIL}")
