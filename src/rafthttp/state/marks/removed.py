"""`RemovedParts`: finds and drops the values of fields and attributes whose removal is active."""

from __future__ import annotations

from collections.abc import Iterator, Sized
from typing import Any, Final

from rafthttp.state.marks.fit import Fit
from rafthttp.state.values.annotations.names import FIELDS
from rafthttp.state.values.annotations.search import ObjectSearch, Roots, rename_keys
from rafthttp.state.values.checksums import filled_entries, grows_by_reads
from rafthttp.state.values.packing import SCALARS, RefusedError
from rafthttp.state.values.resets import resettable, without_removed
from rafthttp.state.values.writer import dump

_LACKING: Final = object()


class RemovedParts:
    """The parts that this program still has, with the mark `Removed`, and the active one lacks.

    Attributes:
        fields: the names of such fields.
        attributes: by class, the names of such attributes.
        search: finds the objects of these classes.
    """

    def __init__(self, fit: Fit) -> None:
        self._fit = fit
        self.fields = sorted(fit.parts[FIELDS].removed)
        self.attributes = fit.table.removed_parts
        self.search = fit.search_for(self.attributes)

    def __bool__(self) -> bool:
        return bool(self.fields or self.attributes)

    def find_filled_fields(self, values: dict[str, Any]) -> Iterator[str]:
        """Yield the removed fields of a state that have another value than their default."""
        definition = self._fit.definition
        for name in self.fields:
            value = values.get(name, _LACKING)
            default = definition.fields[name].default
            if grows_by_reads(self._fit.table, value, is_checked=True) and not default:
                is_filled = bool(filled_entries(self._fit.table, value)[0])
            else:
                is_filled = not self._is_same(value, default)
            if is_filled:
                yield f"{definition.name}.{name}"

    def find_filled(self, search: ObjectSearch, kind: type, holder: Any) -> Iterator[str]:
        """Yield the removed attributes in which an object that a search has found has a value."""
        known = self._fit.definition.types.classes[kind]
        for name in self.attributes.get(kind, ()):
            value = search.part_of(kind, holder, name, _LACKING)
            if value is not _LACKING and not self._is_same(
                value, known.defaults.get(name, _LACKING)
            ):
                yield f"{known.name}.{name}"

    def find_in(self, roots: Roots) -> Iterator[str]:
        """Yield the removed attributes that have a value anywhere in some values."""
        for kind, holder in self.search.find(roots):
            yield from self.find_filled(self.search, kind, holder)

    def _is_same(self, value: Any, default: Any) -> bool:
        if value is default and type(value) in SCALARS:
            return True
        if type(value) is not type(default):
            return type(value) is int and type(default) is float and value == default
        if isinstance(value, Sized) and len(value) != len(default):
            return False
        table = self._fit.definition.table
        try:
            return dump(table, value) == dump(table, default)
        except RefusedError:  # such as a dictionary that only the program itself can make
            return bool(value == default)

    def drop(self, values: dict[str, Any]) -> int:
        """Give all removed parts in a state their defaults. A typed dictionary loses such keys.

        Returns:
            How many items dictionaries have lost, because their keys differed only in such parts.
        """
        fit = self._fit
        lost_count = 0
        for name in self.fields:
            values[name] = fit.definition.initial_value(name)
        if attributes := resettable(fit.table, self.attributes):
            present = [values[name] for name in fit.fields]
            replaced, lost_count = without_removed(fit.table, attributes, present)
            values.update(zip(fit.fields, replaced, strict=True))
        keys = {
            kind: dict.fromkeys(names)
            for kind, names in self.attributes.items()
            if issubclass(kind, dict)
        }
        if keys:
            roots = [(fit.definition.fields[name].kind, values[name]) for name in fit.fields]
            rename_keys(fit.search_for(keys), roots, lambda kind, _: keys.get(kind, {}))
        return lost_count
