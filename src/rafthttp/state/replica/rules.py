"""The rules for one state machine while a certain schema is active, in either format.

`Rules` and `ExactRules` have format 2. `format1_rules` overrides what differs in format 1.

In a rolling upgrade, some members run an old program and some a new one. The new program leaves out
of its entries what the old one does not know, and refuses calls that need it.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Final

from msgspec.structs import astuple, replace

from rafthttp.raft.errors import VersionError
from rafthttp.state.encoding import results
from rafthttp.state.encoding.context import DecimalSettings
from rafthttp.state.encoding.methods import PLAIN, RETURN, WALKED, Method
from rafthttp.state.encoding.schema import Description, schemas_in
from rafthttp.state.machine import StateMachine
from rafthttp.state.replica.capture import Captured, capture, check_unused
from rafthttp.state.values.annotations.admission import ShapeCheck
from rafthttp.state.values.annotations.binding import Binding
from rafthttp.state.values.checksums import Checksums, whole_as_int
from rafthttp.state.values.fields import FieldWriter
from rafthttp.state.values.packing import SCALARS
from rafthttp.state.values.samples import old_sample
from rafthttp.state.values.table import ClassTable, NotActiveError

ACTIVATE: Final = "raft.activate"
"""The only command that is always active."""

OR_HELD: Final = ", or during a hold, after `rafthttp release activate`"

UNTIL: Final = (
    "Nothing was done. It can be used soon after the last member was started with this release"
    + OR_HELD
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
        self.check_not_too_old()
        values = method.bound(args, kwargs)
        if method.name not in self.commands:
            raise new_error(method.label)
        return method.head + self._write(method, values, is_exact)

    def _write(self, method: Method, values: dict[str, Any], is_exact: bool) -> bytes:
        """Return the arguments of an active command as bytes."""
        raise NotImplementedError

    def may_apply(self, method: Method, arguments: bytes) -> bool:
        """Return whether a command is active, and so is the format of its encoded arguments."""
        return method.name in self.commands

    def can_read(self, method: Method, arguments: bytes) -> bool:
        """Return whether a call has the format of these rules. Each can read an activation."""
        return arguments.startswith((PLAIN, WALKED)) or method.name == ACTIVATE

    def read(self, method: Method, arguments: bytes) -> tuple[Callable[..., Any], Any]:
        """Return the function of a call, and its arguments as a tuple.

        Ask `can_read` first. Damaged arguments may raise any exception.
        """
        if arguments.startswith((PLAIN, WALKED)):
            return method.with_values, astuple(method.read(self.table, arguments))
        assert method.name == ACTIVATE, "no other call of these rules has bare arguments"
        return method.with_values, (schemas_in(arguments),)

    def answer(self, method: Method, result: Any) -> tuple[bytes, bytes]:
        """Return the answer with a command's result, and what of it is the same on equal copies.

        The bytes of a nested value also depend on which of its objects are shared.
        """
        answer = results.encode_result(method, self.answers, result)
        kind, is_tolerant = type(result), self.compared.is_tolerant
        if kind is float and is_tolerant:
            return answer, results.encode_result(method, self.answers, whole_as_int(result))
        is_flat = kind in SCALARS
        if not is_flat and not is_tolerant and (kind is list or kind is tuple or kind is dict):
            is_flat = SCALARS.issuperset(map(type, result))
            if is_flat and kind is dict:
                is_flat = SCALARS.issuperset(map(type, result.values()))
        return answer, answer if is_flat else b""

    def encode_error(self, error: Exception) -> bytes:
        """Return the answer with a command's exception."""
        return results.encode_error(self.answers, error)

    def capture(self, is_checked: bool) -> Captured:
        """Capture the active fields for a snapshot. For `is_checked`, see `ActiveRules`.

        Raises:
            TypeError: a value cannot be kept, or is not active. The text names its field.
        """
        if not is_checked:
            check_unused(self.machine, self.table, self.fields)
        names = [name for name in self.machine._definition.fields if name in self.fields]
        return capture(self.machine, self.table, names, FieldWriter(self.compared, is_strict=True))

    def take_over(self, before: Rules | None) -> None:
        """Let the state machine go on with these rules, after others or after a restore."""
        self.machine._go_on_with(self.version, self.decimals)
        if before is not None:
            before._hand_over(self)

    def _hand_over(self, after: Rules) -> None:
        """Prepare the state for the rules that an activation has put in the place of these."""

    def newest_items(self) -> bytes:
        """Encode the last items of each field: the sample until `SMALL_SAMPLES` is active."""
        return b""

    def check_not_too_old(self) -> None:
        """Raise `VersionError` if no command may be written, as this program could not apply it."""
        if self.why_too_old is not None:
            raise VersionError(
                f"{self.why_too_old}. Nothing was done. Commands can be called soon after the last"
                f" member was started with this release{OR_HELD}"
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
        self.compared, self.answers = for_comparing(self.table, was_format_1), copy.copy(self.table)
        self.why_unfit = next(iter(binding.differences), None)
        self.why_too_old = self._why_too_old()
        self.decimals, self.kept_defaults = active.decimals, binding.kept_defaults
        self._active, self._own = active, self.description()
        self.differ = self._own != replace(active, decimals=None)

    def _write(self, method: Method, values: dict[str, Any], is_exact: bool) -> bytes:
        active = self._active.commands[method.name]
        leave_out_new(method, values, active)
        try:
            data = method.write(values, self.table)
        except NotActiveError as error:
            raise new_error(f"{error} in {method.label}") from None
        own = self._own.commands[method.name]
        by_all = ShapeCheck(self.table, self._active.classes).admits
        by_this = ShapeCheck(self.table, self._own.classes).admits
        for name, value in values.items():
            if not by_all(active[name].shape, value) and by_this(own[name].shape, value):
                raise new_error(f"this value of {method.label}.{name}")
        return data

    def newest_items(self) -> bytes:
        """Encode the last items of each field (`Rules.newest_items`)."""
        values = vars(self.machine)
        return b"".join(old_sample(self.compared, values.get(name)) for name in self.fields)


def for_comparing(table: ClassTable, was_format_1: bool) -> ClassTable:
    """Return a copy of a table for `Rules.compared`."""
    compared = copy.copy(table)
    compared.compares_copies, compared.is_tolerant = True, was_format_1
    return compared


def leave_out_new(method: Method, values: dict[str, Any], active: Collection[str]) -> None:
    """Remove the arguments that are not active, or raise `VersionError` if one is needed."""
    for name in [name for name in values if name not in active]:
        value, argument = values.pop(name), method.arguments[name]
        is_same_number = type(value) is int and type(argument.default) is float
        given = float(value) if is_same_number and value == argument.default else value
        if Checksums(method.table).of(given) != Checksums(method.table).of(argument.default):
            raise new_error(f"{method.label}.{name}")


def new_error(what: str) -> VersionError:
    """Return the error for a call that needs something that is not active."""
    return VersionError(f"{what} is new, and not all members of the cluster know it yet. {UNTIL}")
