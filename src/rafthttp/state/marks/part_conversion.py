"""`PartConversion`: converts one field, attribute or argument in everything that holds it."""

from __future__ import annotations

import copy
from collections.abc import Callable, Mapping
from typing import Any

from rafthttp.state.marks.retyping import (
    NO_BACK,
    NO_CONVERT,
    NO_WAY_BACK,
    Converted,
    Retyping,
    ShapeError,
    has_identity,
)
from rafthttp.state.values.annotations.declared import NO_DEFAULT, is_validated, pydantic_config
from rafthttp.state.values.annotations.descriptions import Typed
from rafthttp.state.values.packing import SCALARS
from rafthttp.state.values.records import Record


class PartConversion:
    """Converts one part in place. `NO_DEFAULT` also stands for a value that a holder lacks.

    Args:
        name: of the part.
        parts: all parts of its owner.
        record: of the owner's class, or None if the holders are dictionaries.
        keeps_filled: whether a migration has run, whose values in the new parts stay.
    """

    def __init__(
        self, name: str, parts: Mapping[str, Typed], record: Record | None, *, keeps_filled: bool
    ) -> None:
        self._name = name
        self._part = parts[name]
        self._record = record
        self._keeps_filled = keeps_filled
        self._get: Callable[[Any, str, Any], Any] = record.get if record else dict.get
        self._put: Callable[[Any, str, Any], None] = record.put if record else dict.__setitem__
        if record is not None and record.has_caches:
            self._put = record.put_and_clear_caches
        takes_enum_values = record is not None and stores_enum_values(record.kind)
        self._retyping = Retyping.of(self._part.kind, takes_enum_values=takes_enum_values)
        marks = self._part.marks
        targets = (marks.into or ()) if marks.conversion else ()
        self._new_defaults = {target: parts[target].default for target in targets}
        self._new_types = {
            target: Retyping.of(parts[target].kind, takes_enum_values=takes_enum_values)
            for target in targets
        }

    def to_present(self, holders: list[Any], converted: Converted) -> None:
        """Give the part its present type, or move its value. Raise `ShapeError` if it stays old."""
        if not self._part.marks.is_removed:
            self._retype(self._retyping.to_present, holders, converted)
            return
        for holder in holders:
            value = self._get(holder, self._name, NO_DEFAULT)
            if value is not NO_DEFAULT and value != self._part.default:
                self._move(holder, value, converted)

    def to_earlier(self, holders: list[Any], converted: Converted) -> None:
        """Do the inverse of `to_present`, or raise `ShapeError` if that would lose anything."""
        if not self._part.marks.is_removed:
            self._retype(self._retyping.to_earlier, holders, converted)
            return
        default = self._part.default
        for holder in holders:
            if self._get(holder, self._name, default) == default:
                self._move_back(holder)

    def _retype(
        self, convert: Callable[[Any, Converted], Any], holders: list[Any], converted: Converted
    ) -> None:
        name = self._name
        allows_none = self._part.default is None
        for holder in holders:
            value = self._get(holder, name, NO_DEFAULT)
            if value is NO_DEFAULT or (value is None and allows_none):
                continue
            result = convert(value, converted)
            if result is not value:
                self._put(holder, name, result)

    def _move(self, holder: Any, value: Any, converted: Converted) -> None:
        if self._part.marks.conversion is None:
            raise ShapeError(NO_CONVERT)
        filled = {
            target: item
            for target, default in self._new_defaults.items()
            if (item := self._get(holder, target, default)) != default
        }
        if not (filled and self._keeps_filled):
            for target, item in self._split(value, converted).items():
                if target in filled and filled[target] != item:
                    raise ShapeError(f"has a value, and {target} has another: give only one")
                if not self._new_types[target].admits(item) and item != self._new_defaults[target]:
                    raise ShapeError(f"has a convert= that gives {target} a {type(item).__name__}")
                self._give(holder, target, item)
        self._reset(holder, self._name, self._part.default)

    def _split(self, value: Any, converted: Converted) -> Any:
        marks = self._part.marks
        if marks.was is not None:  # an earlier release has changed its type
            value = self._retyping.to_present(value, converted)
        if not has_identity(value):
            return marks.conversion.split(value)
        key = (id(value), (marks.conversion.convert, marks.into))
        if key not in converted:
            converted[key] = (value, marks.conversion.split(value))
        return converted[key][1]

    def _move_back(self, holder: Any) -> None:
        mark = self._part.marks.conversion
        defaults = self._new_defaults
        new = {target: self._get(holder, target, default) for target, default in defaults.items()}
        if mark is not None and new == defaults:
            return
        if mark is None or mark.back is None:
            raise ShapeError(NO_BACK)
        if any(item is NO_DEFAULT for item in new.values()):
            raise ShapeError(NO_WAY_BACK)
        value = mark.back(*new.values())
        if value == self._part.default or mark.split(copy.deepcopy(value)) != new:
            raise ShapeError(NO_WAY_BACK)
        self._give(holder, self._name, value)
        for target, default in defaults.items():
            self._reset(holder, target, default)

    def _give(self, holder: Any, name: str, value: Any) -> None:
        self._put(holder, name, value)
        record = self._record
        if record is not None and record.given is not None and name not in record.private_names:
            holder.model_fields_set.add(name)  # for `exclude_unset`

    def _reset(self, holder: Any, name: str, default: Any) -> None:
        if default is NO_DEFAULT:  # the key of a typed dictionary
            del holder[name]
            return
        self._put(holder, name, default if type(default) in SCALARS else copy.deepcopy(default))
        if self._record is not None and self._record.given is not None:
            holder.model_fields_set.discard(name)


def stores_enum_values(kind: type) -> bool:
    """Return whether pydantic gives this class the values of an enum in place of its members."""
    return is_validated(kind) and bool(pydantic_config(kind).get("use_enum_values"))
