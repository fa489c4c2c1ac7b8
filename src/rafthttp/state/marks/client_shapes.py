"""`ClientShape`: finds the parts that a client has as they were before a release.

Only the client's description decides that, and never a value: new code that passes `5` for euros
does not mean five cents.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from rafthttp.state.encoding.methods import Method
from rafthttp.state.encoding.part_places import Place, type_tags
from rafthttp.state.marks.shapes import Shapes
from rafthttp.state.values.annotations.binding import Binding
from rafthttp.state.values.annotations.descriptions import Fields
from rafthttp.state.values.table import ClassTable


class ClientShape:
    """Converts or refuses the arguments and the results of one client's class.

    Args:
        shapes: of the member's program.
        binding: has compared that program with the client's.
        table: has the client's names of classes.
        described: by owner, the client's parts.
        removed: by owner, those of them with the mark `Removed`.
    """

    def __init__(
        self,
        shapes: Shapes,
        binding: Binding,
        table: ClassTable,
        described: Mapping[str, Fields],
        removed: Mapping[str, Collection[str]],
    ) -> None:
        self.shapes = shapes
        self._binding = binding
        self._described = described
        self._removed = removed
        self._class_names = shapes.fit.definition.whole_table.names | table.names
        self._owners: dict[Any, str] = {table.classes.get(key, key): key for key in binding.parts}
        behind = {place for place in shapes.changes if self._is_behind(place)}
        self._refused = frozenset(filter(self._is_beyond_marks, behind))
        self._refused |= self._find_moved_in_queries(behind)
        self._earlier = frozenset(behind - self._refused) | self._find_in_queries(behind)
        self._earlier_than_active = self._earlier - shapes.pending
        self._refused_in_arguments = frozenset(  # a reader refuses the others' values by itself
            Place(kind, name)
            for kind, name in self._refused
            if kind not in table.records or name not in table.unknown_fields.get(kind, ())
        )

    def _is_behind(self, place: Place) -> bool:
        owner = self._owners.get(place.holder)
        if owner is None:
            return False
        if place not in self.shapes.heirs:
            return place.name in self._binding.retyped.get(owner, ()) or self._is_misfit(place)
        matched = self._binding.parts[owner].matched
        name = matched.get(place.name, place.name)
        if name not in self._described[owner] or name in self._removed.get(owner, ()):
            return False
        heirs = self.shapes.heirs[place]
        if place in self.shapes.unmarked and place.name in matched:  # a new part has its name
            has_heirs = any(Place(place.holder, heir) in self.shapes.finder.parts for heir in heirs)
            return has_heirs and heirs.isdisjoint(matched)
        if place in self.shapes.unmarked and hasattr(place.holder, "_fields"):
            shifts_items = list(self._described[owner]).index(name) < len(place.holder._fields)
            return shifts_items or heirs.isdisjoint(matched)
        return heirs.isdisjoint(matched)

    def _is_misfit(self, place: Place) -> bool:
        """Return whether the client has another type, which is not just a wider one."""
        owner = self._owners[place.holder]
        if place.name not in self._binding.misfits.get(owner, ()):
            return False
        own = self.shapes.finder.parts[place].kind.shape(self._class_names)
        name = self._binding.parts[owner].matched[place.name]
        return any(option not in self._described[owner][name].shape for option in own)

    def _is_beyond_marks(self, place: Place) -> bool:
        if place in self.shapes.unmarked:
            return True
        if place in self.shapes.heirs:  # `back` gives only the type that the part had last
            is_retyped = place.name in self._binding.retyped.get(self._owners[place.holder], ())
            return is_retyped or self._is_misfit(place)
        has_other_mark = place in self.shapes.finder.converting
        return self._is_misfit(place) and (has_other_mark or len(self.shapes.changes[place]) > 1)

    def _find_in_queries(self, behind: Collection[Place]) -> set[Place]:
        """Return where queries have a type that an active release has replaced elsewhere."""
        shapes = self.shapes
        replaced: set[str] = set()
        for place in behind:
            if place not in shapes.heirs and place not in shapes.pending:
                replaced |= self._find_replaced_types(place)
        places = (
            Place(holder, name)
            for holder, owner in self._owners.items()
            for differing in (self._binding.misfits, self._binding.retyped)
            for name in differing.get(owner, ())
        )
        return {
            place
            for place in places
            if place not in shapes.changes and not shapes.is_described(place)
            if self._is_behind(place) and replaced & self._find_replaced_types(place)
        }

    def _find_moved_in_queries(self, behind: set[Place]) -> set[Place]:
        """Return the attributes that classes of queries have lost, if their names have moved."""
        moved = {place.name for place in behind & self.shapes.unmarked}
        places = (
            Place(holder, name)
            for holder, owner in self._owners.items()
            if not isinstance(holder, str)
            for name in moved.intersection(self._described[owner])
            if name not in self._binding.parts[owner].matched.values()
        )
        return {place for place in places if not self.shapes.is_described(place)}

    def _find_replaced_types(self, place: Place) -> set[str]:
        owner = self._owners[place.holder]
        name = self._binding.parts[owner].matched[place.name]
        own = self.shapes.finder.parts[place].kind.shape(self._class_names)
        return type_tags(self._described[owner][name].shape) - type_tags(own)

    def convert_arguments(self, method: Method, values: dict[str, Any]) -> None:
        """Convert what active releases have changed, in place, or raise `ShapeError`."""
        select = self.shapes.finder.in_arguments
        self.shapes.refuse(select(self._refused_in_arguments, method), method, values)
        self.shapes.to_present(select(self._earlier_than_active, method), method, values)

    def fits_result(self, method: Method, generation: int) -> bool:
        """Return whether a result of some generation needs no `read_result`."""
        select = self.shapes.finder.in_result
        is_behind = select(self._earlier, method) or select(self._refused, method)
        return not is_behind and not self.shapes.find_earlier(method, generation)

    def read_error(self, method: Method, generation: int, answer: bytes) -> Exception:
        """Do the same as `Shapes.read_error`, for this client."""
        return self.shapes.read_error(method, generation, answer, self._earlier, self._refused)

    def read_result(self, method: Method, generation: int, answer: bytes) -> tuple[Any, list[str]]:
        """Do the same as `Shapes.read_result`, for this client."""
        select = self.shapes.finder.in_result
        return self.shapes.read_result(
            method, generation, answer, select(self._earlier, method), select(self._refused, method)
        )
