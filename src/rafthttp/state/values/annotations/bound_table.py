"""Build the `ClassTable` with which a program reads and writes the data of another one."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from rafthttp.state.values.annotations.descriptions import (
    ClassDescription,
    Classes,
    listed_values,
)
from rafthttp.state.values.annotations.names import PartNames
from rafthttp.state.values.annotations.search import TypedKeys
from rafthttp.state.values.annotations.types import Class, Types, unique_names
from rafthttp.state.values.table import ClassTable, RenamedKeys


def bound_table(
    types: Types,
    own: ClassTable,
    stored: Classes,
    bound: Mapping[str, type],
    parts: Mapping[str, PartNames],
    *,
    adds_classes: bool,
) -> ClassTable:
    """Return the table with the stored names.

    Args:
        types: of this program.
        own: its classes, under their own names.
        stored: the other program's classes.
        bound: for their stored names, the classes of this program.
        parts: for the same names, how the parts are called.
        adds_classes: whether the table also has the classes that the other program lacks.
    """
    names = {kind: name for name, kind in bound.items()}
    new = {kind: types.classes[kind] for kind in own.names if kind not in names}
    added = unique_names(new, stored) if adds_classes else {}
    table = ClassTable(types.layouts, names | added, own.own)
    table.new_classes = set(added)
    for kind, name in own.names.items() if adds_classes else ():
        # A call with these names can be under way while a backup with others is restored.
        if table.classes.setdefault(name, kind) is kind and kind in table.records:
            table.records_by_name[name] = table.records[kind]
    for kind, name in names.items():
        _add_parts(table, kind, types.classes[kind], stored[name], parts[name])
    with_keys = [kind for kind in table.present_names if types.classes[kind].form == "dict"]
    if with_keys:
        present = {kind: table.present_names[kind] for kind in with_keys}
        table.keys = TypedKeys(types, table.stored_names, present)
    return table


def _add_parts(
    table: ClassTable, kind: Any, known: Class, stored: ClassDescription, names: PartNames
) -> None:
    """Tell a table how the parts of one class differ from the stored ones."""
    new_parts: Collection[str] = known.kind.fields.keys() - names.matched.keys()
    if known.form == "enum":
        new_parts = set(listed_values(kind, known.form)).difference(stored.values)
    if new_parts:
        table.new_parts[kind] = frozenset(new_parts)
    if names.removed:
        table.removed_parts[kind] = names.removed
    if unknown := stored.fields.keys() - names.matched.values():
        table.unknown_fields[kind] = {name: stored.fields[name].default for name in unknown}
    if names.present:
        table.stored_names[kind] = names.stored
        table.present_names[kind] = names.present
    has_removed = any(marks.is_removed for marks in known.marks.values())
    if known.form == "tuple" and (names.present or has_removed):
        added = [name for name in kind._fields if name in new_parts and name not in names.removed]
        table.place_items(kind, [*stored.values, *(names.stored.get(one, one) for one in added)])
    if known.form == "dict" and names.has_changes:
        active = {name: names.called[stored_name] for name, stored_name in names.matched.items()}
        changed = {name: called for name, called in active.items() if name != called}
        allowed = {name: kind.accepts for name, kind in known.kind.fields.items()}
        table.renamed_keys.append(RenamedKeys(known.kind.required_keys, allowed, changed))
