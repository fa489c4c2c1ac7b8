"""Keep the positions of a client's named tuple that still has an item with the mark `Removed`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from rafthttp.state.values.library import Value
from rafthttp.state.values.packing import UnreadableError
from rafthttp.state.values.reader import load
from rafthttp.state.values.table import ClassTable


def keep_removed_items(
    table: ClassTable, class_name: str, item_names: list[str], defaults: Mapping[str, bytes]
) -> None:
    """Let a client's table write and expect the defaults of items that this program has deleted.

    Args:
        table: has the client's names.
        class_name: of the named tuple.
        item_names: the client's, in their order.
        defaults: of the client's items with the mark, encoded.
    """
    kind: Any = table.classes.get(class_name)
    deleted = defaults.keys() & table.unknown_fields.get(kind, {}).keys()
    if not deleted:
        return
    by_position = {item_names.index(name): _load_default(table, defaults[name]) for name in deleted}
    added = [name for name in kind._fields if name in table.new_parts.get(kind, ())]
    table.present_names[kind] = table.present_names.get(kind, {}) | dict.fromkeys(deleted)
    table.place_items(kind, table.stored_items.get(kind, [*item_names, *added]))
    row = table.rows[kind]
    assert isinstance(row, Value), "a named tuple is no container"

    def parts(value: Any) -> Sequence[Any]:
        return [by_position.get(at, item) for at, item in enumerate(row.parts(value))]

    def build(*items: Any) -> Any:
        for position, default in by_position.items():
            if items[position] != default:
                raise TypeError(f"a release has removed {kind.__name__}.{item_names[position]}")
        return row.build(*items)

    table.rows[kind] = Value(class_name, parts, build, False)


def _load_default(table: ClassTable, data: bytes) -> Any:
    try:
        return load(table, data)
    except UnreadableError:  # this program has deleted its class, too
        return None
