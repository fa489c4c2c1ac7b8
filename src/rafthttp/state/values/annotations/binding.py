"""`Binding`: finds the classes of this program that another program's description stands for.

A class is known by the places where it is used. So it may be renamed or moved, and two classes may
have one name. A type may grow: a union or an enum may get more alternatives, and a class may get
more fields if they have defaults. Anything else is another type.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from rafthttp.state.values.annotations.acceptance import advice, is_accepted
from rafthttp.state.values.annotations.declared import NO_DEFAULT
from rafthttp.state.values.annotations.descriptions import (
    OPTIONAL,
    Classes,
    Fields,
    Typed,
    default_checksum,
    enum_members,
    listed_values,
    optional_keys,
    typed_fields,
)
from rafthttp.state.values.annotations.kinds import ANY, CLASS, LITERAL, Shape
from rafthttp.state.values.annotations.types import Types, unique_names
from rafthttp.state.values.table import ClassTable


class Binding:
    """Compares the types of this program with stored ones. Call `add` for each place, then `end`.

    Args:
        types: of this program.
        own: those of its classes that may be bound, under their own names.
        stored: the other program's classes.

    Attributes:
        differences: each says why this program could not use the other one's data.
        kept_defaults: the fields and arguments that have a stored default, each with its class, or
            with the `where` of `add`.
    """

    def __init__(self, types: Types, own: ClassTable, stored: Classes) -> None:
        self.differences: list[str] = []
        self._types, self._own, self._stored = types, own, stored
        self._classes: dict[str, type] = {}
        self._waiting: deque[tuple[Mapping[str, Typed], Fields, str, type | None]] = deque()
        self._defaults: list[tuple[Any, int, str, str]] = []
        self.kept_defaults: set[tuple[type | str, str]] = set()

    def add(self, own: Mapping[str, Typed], stored: Fields, where: str) -> None:
        """Compare the fields of a state machine, or the arguments of a command."""
        self._waiting.append((own, stored, where, None))

    def end(self, *, adds_classes: bool) -> ClassTable:
        """Return the table with the stored names.

        Args:
            adds_classes: whether it also has the classes that the other program lacks, as new ones.
        """
        self._compare_waiting()
        for name, description in self._stored.items():  # only `Any` leads to those that are left
            if name not in self._classes:
                found = self._choose(name, list(self._own.classes.values()), {description.name})
                if found is not None and self._types.classes[found].name == description.name:
                    self._bind(name, found, description.name)
                    self._compare_waiting()
        table = self._table(adds_classes)
        changed = {
            where: name
            for default, checksum, where, name in self._defaults
            if default_checksum(default, table) != checksum and not is_accepted(name, where)
        }
        self.differences += [
            f"{where} has another default{advice(changed.values())}" for where in changed
        ]
        return table

    def require(self, stored: Fields, where: str) -> None:
        """After `end`: note a difference if these fields can have a class that this program lacks.

        `Any` in this program accepts it, but the other program's data could not be read.
        """
        waiting, seen = [stored], set[str]()
        for fields in waiting:
            for name in set(_names_in([one.shape for one in fields.values()])) - seen:
                seen.add(name)
                waiting.append(self._stored[name].fields)
                if name not in self._classes:
                    called = self._stored[name].name
                    self.differences.append(f"{where} takes a {called}, which is missing")

    def _table(self, adds_classes: bool) -> ClassTable:
        types = self._types
        names = {kind: name for name, kind in self._classes.items()}
        new = {kind: types.classes[kind] for kind in self._own.names if kind not in names}
        added = unique_names(new, self._stored) if adds_classes else {}
        table = ClassTable(types.layouts, names | added, self._own.own)
        table.new_classes = set(added)
        for kind, name in self._own.names.items() if adds_classes else ():
            # A call with these names can be under way while a backup with others is restored.
            if table.classes.setdefault(name, kind) is kind and kind in table.records:
                table.records_by_name[name] = table.records[kind]
        for kind, name in names.items():
            known, stored = types.classes[kind], self._stored[name]
            parts = known.kind.fields.keys() - stored.fields.keys()
            if known.form == "enum":
                parts = set(listed_values(kind, known.form)).difference(stored.values)
            if parts:
                table.new_parts[kind] = frozenset(parts)
            if unknown := stored.fields.keys() - known.kind.fields.keys():
                table.unknown_fields[kind] = {one: stored.fields[one].default for one in unknown}
        return table

    def _compare_waiting(self) -> None:
        while self._waiting:
            own, stored, where, kind = self._waiting.popleft()
            optional = optional_keys(kind)
            owner = where if kind is None else self._types.classes[kind].name
            for name, field in stored.items():
                place = f"{where}.{name}"
                if name not in own:
                    self.differences.append(f"{place} is missing")
                    continue
                if not self._fits(own[name].kind.shape(self._own.names), field.shape, place):
                    self.differences.append(f"{place} has another type")
                if field.default == OPTIONAL:
                    if name not in optional:
                        self.differences.append(f"{place} is required now")
                elif field.default is not None:
                    self._defaults.append(
                        (own[name].default, field.default, place, f"{owner}.{name}")
                    )
                    self.kept_defaults.add((kind or where, name))
            for name, one in own.items():
                if name not in stored and one.default is NO_DEFAULT and name not in optional:
                    self.differences.append(
                        f"{where}.{name} is new and needs a default that is constant, such as None"
                        " or an empty list"
                    )

    def _fits(self, own: Shape, stored: Shape, where: str) -> bool:
        """Return whether each stored alternative is one of this program's, and bind its classes."""
        if [ANY] in own:
            return True
        wanted = {self._stored[one[1]].name for one in stored if one[0] == CLASS}
        return all(self._has(own, one, wanted, where) for one in stored)

    def _has(self, own: Shape, stored: list[Any], wanted: set[str], where: str) -> bool:
        tag = stored[0]
        if tag == LITERAL:
            same = [one[1] for one in own if one[0] == LITERAL and one[2] == stored[2]]
            return any(self._fits(shape, stored[1], where) for shape in (*same, own))
        if tag == CLASS:
            kinds = [self._own.classes[one[1]] for one in own if one[0] == CLASS]
            kind = self._classes.get(stored[1]) or self._choose(stored[1], kinds, wanted)
            if kind is None or kind not in kinds:
                return False
            self._bind(stored[1], kind, where)
            name = self._own.names[kind]
            same = [one[2:] for one in own if one[:2] == [CLASS, name]]
            return any(self._all_fit(one, stored[2:], where) for one in same)
        same = [one[1:] for one in own if one[0] == tag and len(one) == len(stored)]
        same.sort(key=lambda parts: self._called(parts) != self._stored_called(stored[1:]))
        return any(self._all_fit(one, stored[1:], where) for one in same)

    def _all_fit(self, own: Sequence[Shape], stored: Sequence[Shape], where: str) -> bool:
        if own and not stored:  # the class has become generic, or its parameters are named now
            return True
        return all(self._fits(*pair, where) for pair in zip(own, stored, strict=False))

    def _called(self, shapes: Sequence[Shape]) -> list[str]:
        return [self._types.classes[self._own.classes[one]].name for one in _names_in(shapes)]

    def _stored_called(self, shapes: Sequence[Shape]) -> list[str]:
        return [self._stored[one].name for one in _names_in(shapes)]

    def _choose(self, name: str, kinds: list[type], wanted: set[str]) -> type | None:
        """Return which of the classes in one place a stored class is, or None if that is unclear.

        Args:
            name: the stored name.
            kinds: the classes of this program.
            wanted: what the other program calls its classes in this place.
        """
        stored, classes = self._stored[name], self._types.classes
        bound = set(self._classes.values())
        free = [one for one in kinds if one not in bound and classes[one].form == stored.form]
        found = [one for one in free if classes[one].name == stored.name]
        found = found or [one for one in free if classes[one].name not in wanted]
        if len(found) > 1:
            found = [
                one
                for one in found
                if stored.fields.keys() <= classes[one].kind.fields.keys()
                and set(stored.values) <= set(listed_values(one, stored.form))
            ]
        if len(found) > 1:
            found = [one for one in found if self._own.names[one] == name] or [
                one for one in found if stored.fields.keys() == classes[one].kind.fields.keys()
            ]
        return found[0] if len(found) == 1 else None

    def _bind(self, name: str, kind: type, where: str) -> None:
        if name in self._classes:
            return
        self._classes[name] = kind
        known, stored = self._types.classes[kind], self._stored[name]
        values = listed_values(kind, known.form)
        if known.form == "tuple" and values[: len(stored.values)] != stored.values:
            self.differences.append(f"{where} has its items in another order")
        if known.form == "enum":
            self.differences += [
                f"{where} lacks the value {value}" for value in stored.values if value not in values
            ]
        for member, value in enum_members(kind, known.form).items():
            if stored.members.get(member, value) != value:  # as after an insertion among `auto()`
                self.differences.append(f"{where} has another value for {known.name}.{member}")
        fields = typed_fields(self._types, kind, self._own)
        self._waiting.append((fields, stored.fields, where, kind))


def _names_in(shapes: Sequence[Shape]) -> Iterator[str]:
    """Yield the names of the classes in shapes."""
    for shape in shapes:
        for tag, *parts in shape:
            if tag == CLASS:
                yield parts[0]
            yield from _names_in([part for part in parts if isinstance(part, list)])
