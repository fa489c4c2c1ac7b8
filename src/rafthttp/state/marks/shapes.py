"""`Shapes`: gives the arguments and results of calls the shape that their reader expects.

Each activation that moves or retypes parts begins a *generation*, and `Description.reshaped` has
their numbers. A command's result is stamped with the generation of its values, because the table of
sessions may repeat it after later activations. Only the calling process, or a client's member,
converts: before the call is logged, and after it is answered.
"""

from __future__ import annotations

import copy
from collections.abc import Iterable, Mapping
from decimal import Decimal
from typing import Any, Final

from msgspec.structs import replace

from rafthttp.raft.errors import ResultUnavailableError
from rafthttp.state.encoding import results
from rafthttp.state.encoding.methods import RETURN, Method
from rafthttp.state.encoding.part_places import Place, PlaceFinder, PlaceSet, type_tags
from rafthttp.state.encoding.schema import Description
from rafthttp.state.marks.conversions import Conversions, ShapeError
from rafthttp.state.marks.fit import Fit
from rafthttp.state.marks.part_conversion import stores_enum_values
from rafthttp.state.marks.retyping import Retyping
from rafthttp.state.values import library
from rafthttp.state.values.annotations.descriptions import Typed
from rafthttp.state.values.annotations.names import owner_of_command
from rafthttp.state.values.annotations.search import TypedKeys
from rafthttp.state.values.packing import SCALARS, UnreadableError
from rafthttp.state.values.table import ClassTable

_NOWHERE: Final[PlaceSet] = frozenset()


def describe_with_generations(fit: Fit) -> Description:
    """Return what the activation of this program has, with the generation that it would begin."""
    own = fit.describe()
    active = fit.active
    changed = {
        (owner, fit.parts[owner].matched[name])
        for owner, names in fit.earlier_types.items()
        for name in names
    }
    for owner, moved in own.moved.items():
        changed.update((owner, name) for name in moved if name not in active.moved.get(owner, ()))
    reshaped = copy.deepcopy(active.reshaped)
    generation = _generation_of(active) + 1
    for owner, stored_name in sorted(changed):
        reshaped.setdefault(owner, {}).setdefault(stored_name, []).append(generation)
    return replace(own, reshaped=reshaped)


def _generation_of(description: Description) -> int:
    owners = description.reshaped.values()
    return max((numbers[-1] for parts in owners for numbers in parts.values()), default=0)


class Shapes:
    """Knows when each part has changed. It is false if none has changed or would change.

    Args:
        fit: of this program.
        own: from `describe_with_generations`.

    Attributes:
        generation: the active one, or 0.
        changes: for each place, the generations that have changed it. The last may be pending.
        heirs: for each moved place, the names of the parts that its release has added beside it.
        unmarked: the moved places whose marks this program has deleted.
        pending: the places that the activation of this program would change.
    """

    def __init__(self, fit: Fit, own: Description) -> None:
        self.fit = fit
        self.finder = PlaceFinder(fit.definition)
        self.generation = _generation_of(fit.active)
        self.changes: dict[Place, list[int]] = {}
        self.heirs: dict[Place, set[str]] = {}
        self.unmarked: set[Place] = set()
        self._moved_names: dict[Place, str] = {}
        """The stored name of each moved place."""
        for owner in own.reshaped.keys() & fit.parts.keys():
            self._add_recorded(owner, own)
        self._add_unrecorded()
        self._places = frozenset(self.changes)
        self.pending = self._changed_since(self.generation, self._places)
        converting = self.pending & self.finder.converting
        self._served_by_hand = self.pending - converting
        self._with_back = frozenset(
            place for place in converting if self.finder.parts[place].marks.conversion.back
        )
        self._conversions: dict[PlaceSet, Conversions] = {}
        self._tables: dict[PlaceSet, ClassTable] = {}
        self._stamps: dict[str, bytes] = {}

    def __bool__(self) -> bool:
        return bool(self.changes)

    def _add_recorded(self, owner: str, own: Description) -> None:
        names = self.fit.parts[owner]
        holder = self.fit.table.classes[owner] if owner in self.fit.active.classes else owner
        present = {stored_name: name for name, stored_name in names.matched.items()}
        for stored_name, generations in own.reshaped[owner].items():
            if stored_name in own.moved.get(owner, ()):
                all_names = [stored_name, *filter(None, names.later[stored_name])]
                place = Place(holder, all_names[-1])
                added = own.added_with.get(owner, {}).get(stored_name, ())
                self.heirs[place] = {names.present.get(name) or name for name in added}
                self._moved_names[place] = stored_name
                if stored_name not in present and place.name not in names.removed:
                    self.unmarked.add(place)
            elif stored_name in present:
                place = Place(holder, present[stored_name])
            else:
                continue  # a later release has dropped it
            self.changes[place] = sorted([*self.changes.get(place, ()), *generations])

    def _add_unrecorded(self) -> None:
        """Add the converters of queries and of their classes, which no description has."""
        parts = self.finder.parts
        pending = self._changed_since(self.generation, self.changes)
        described = [place for place in parts if self.is_described(place)]
        for place in self.finder.converting.difference(described):
            related = [other for other in described if _share_converter(parts[place], parts[other])]
            related = related or [other for other in pending if self._change_alike(place, other)]
            self.changes[place] = [0 if pending.isdisjoint(related) else self.generation + 1]
            if parts[place].marks.is_removed:
                self.heirs[place] = set(parts[place].marks.conversion.into)

    def is_described(self, place: Place) -> bool:
        """Return whether the active description has the class or the method of a place."""
        return self.fit.table.names.get(place.holder, place.holder) in self.fit.parts

    def _change_alike(self, place: Place, other_place: Place) -> bool:
        part = self.finder.parts[place]
        other = self.finder.parts[other_place]
        if part.marks.was is None or other.marks.was is None:
            return place.name == other_place.name
        names = self.fit.definition.whole_table.names
        tags = type_tags(part.kind.shape(names))
        other_tags = type_tags(other.kind.shape(names))
        has_same_type = tags <= other_tags or other_tags <= tags  # one may be in a container
        return has_same_type and part.marks.was.earlier_type == other.marks.was.earlier_type

    def _changed_since(self, generation: int, places: Iterable[Place]) -> PlaceSet:
        return frozenset(place for place in places if self.changes[place][-1] > generation)

    def _conversions_of(self, places: PlaceSet) -> Conversions:
        if places not in self._conversions:
            by_holder: dict[Any, list[str]] = {}
            for holder, name in places:
                by_holder.setdefault(holder, []).append(name)
            self._conversions[places] = self.fit.conversions(by_holder)
        return self._conversions[places]

    def to_present(self, places: PlaceSet, method: Method, values: dict[str, Any]) -> None:
        """Convert arguments or a result in place, or raise `ShapeError`."""
        if places:
            owner = owner_of_command(method.name)
            self._conversions_of(places).to_present(owner, method.typed(), values)

    def _to_earlier(
        self, places: PlaceSet, method: Method, values: dict[str, Any]
    ) -> dict[str, Any]:
        if not places:
            return values
        owner = owner_of_command(method.name)
        return self._conversions_of(places).to_earlier(owner, method.typed(), values)

    def converts_calls_of(self, method: Method) -> bool:
        """Return whether `to_active` can change the arguments of a method."""
        return bool(self.finder.in_arguments(self._with_back, method))

    def to_active(self, method: Method, given: dict[str, Any]) -> dict[str, Any]:
        """Return this program's arguments in the active shape, or raise `ShapeError`."""
        return self._to_earlier(self.finder.in_arguments(self._with_back, method), method, given)

    def stamp(self, command: Method, result: Any, answer: bytes) -> bytes:
        """Add the generation to a command's answer, if its result may hold a changed part."""
        stamp = self._stamps.get(command.name)
        if stamp is None:
            generations = [
                generation
                for place in self.finder.in_result(self._places, command)
                for generation in self.changes[place]
                if 0 < generation <= self.generation
            ]
            stamp = results.encode_stamp(max(generations)) if generations else b""
            self._stamps[command.name] = stamp
        if not stamp or not results.has_value(answer):
            return answer
        if type(result) in SCALARS and (owner_of_command(command.name), RETURN) not in self.changes:
            return answer
        return stamp + answer

    def stamp_error(self, answer: bytes) -> bytes:
        """Add the generation to a command's exception, if that holds an object that has changed."""
        reshaped = self.fit.active.reshaped
        generations = [
            numbers[-1]
            for owner in results.classes_in_error(answer) & reshaped.keys()
            for numbers in reshaped[owner].values()
        ]
        return results.stamp_error(answer, max(generations)) if generations else answer

    def unstamp(self, method: Method, answer: bytes) -> tuple[int, bytes]:
        """Return the generation of an answer, and the answer without its stamp.

        An answer of a later generation keeps its stamp, and so raises `ResultUnavailableError`.
        """
        if method.is_query:
            return self.generation, answer
        generation, bare = results.split_stamp(answer)
        return generation, bare if generation <= self.generation else answer

    def find_earlier(self, method: Method, generation: int) -> PlaceSet:
        """Return where a result of some generation lacks the shape of this program."""
        if generation == self.generation and not self.pending:
            return _NOWHERE
        return self._changed_since(generation, self.finder.in_result(self._places, method))

    def read_result(
        self,
        method: Method,
        generation: int,
        answer: bytes,
        wanted_earlier: PlaceSet = _NOWHERE,
        refused: PlaceSet = _NOWHERE,
    ) -> tuple[Any, list[str]]:
        """Do the same as `results.read_result`, and give the result its reader's shape.

        Args:
            method: the command or query that has answered.
            generation: from `unstamp`.
            answer: from `unstamp`. It has a value.
            wanted_earlier: the places that the reader has as before their last change.
            refused: the places that it has in a shape to which no mark leads.
        """
        earlier = self.find_earlier(method, generation)
        lost = self._find_lost(earlier, generation)
        earlier -= lost
        table = method.table if method.is_query else self._table_for(earlier - self.pending)
        result, losses = results.read_result(method, table, answer)
        is_going_back = (owner_of_command(method.name), RETURN) in wanted_earlier - earlier
        if is_going_back and type(result) is int:
            result = _as_annotated(method, result)
        values = {RETURN: result}
        try:
            self.refuse(refused | lost, method, values)
            self._refuse_earlier_types(wanted_earlier - earlier, method, values)
            self.to_present(earlier - wanted_earlier - self._served_by_hand, method, values)
            values = self._to_earlier(wanted_earlier - earlier, method, values)
        except ShapeError as error:
            effect = "has run" if method.is_query else "was applied"
            raise ResultUnavailableError(
                f"{method.label} {effect}, but its result is of another release than its caller:"
                f" {error}"
            ) from error
        return values[RETURN], losses

    def read_error(
        self,
        method: Method,
        generation: int,
        answer: bytes,
        wanted_earlier: PlaceSet = _NOWHERE,
        refused: PlaceSet = _NOWHERE,
    ) -> Exception:
        """Do the same as `read_result` for an exception. Only its objects tell their types."""
        table = method.table if method.is_query else self.fit.table
        classes = {table.classes.get(name) for name in results.classes_in_error(answer)}
        held = frozenset(place for place in self._places if place.holder in classes)
        if not held:
            return results.decode_error(table, answer)
        earlier = self._changed_since(generation, held)
        lost = self._find_lost(earlier, generation)
        if not method.is_query:
            table = self._table_for(earlier - lost - self.pending)

        def convert(errors: list[Exception]) -> None:
            for place in sorted(lost | (refused & held), key=str):
                raise UnreadableError(self._describe_loss(place))
            forward = self._conversions_of(earlier - wanted_earlier - self._served_by_hand)
            back = self._conversions_of((wanted_earlier & held) - earlier)
            try:
                forward.convert_errors(errors, is_back=False)
                back.convert_errors(errors, is_back=True)
            except ShapeError as error:
                raise UnreadableError(str(error)) from error

        return results.decode_error(table, answer, convert)

    def _find_lost(self, earlier: PlaceSet, generation: int) -> PlaceSet:
        """Return the places from whose shape in some generation no mark leads to the present."""
        return frozenset(
            place
            for place in earlier
            if place in self.unmarked or sum(at > generation for at in self.changes[place]) > 1
        )

    def check_query(self, query: Method, values: tuple[Any, ...]) -> None:
        """Raise `ShapeError` if a query's arguments have a type that a converter has replaced."""
        if places := self.finder.in_arguments(self.finder.converting, query) - self.pending:
            given = {
                name: value
                for (name, argument), value in zip(query.arguments.items(), values, strict=True)
                if type(value) not in SCALARS or value != argument.default
            }
            self._refuse_earlier_types(places, query, given)

    def _refuse_earlier_types(
        self, places: PlaceSet, method: Method, values: Mapping[str, Any]
    ) -> None:
        """Raise `ShapeError` for a `5` where euros are due, since it may also mean cents."""
        for place in sorted((places & self.finder.converting).difference(self.heirs), key=str):
            takes_enum_values = not isinstance(place.holder, str) and stores_enum_values(
                place.holder
            )
            retyping = Retyping.of(
                self.finder.parts[place].kind, takes_enum_values=takes_enum_values
            )
            for value in self.finder.values_at(place, method, values):
                if not retyping.is_present(value) and value not in (None, 0):
                    raise ShapeError(f"{place} has a value that lacks its new type")

    def refuse(self, places: PlaceSet, method: Method, values: Mapping[str, Any]) -> None:
        """Raise `ShapeError` if arguments or a result have one of some places."""
        for place in sorted(places, key=str):
            if self.finder.is_in(place, method, values):
                raise ShapeError(self._describe_loss(place))

    def _describe_loss(self, place: Place) -> str:
        is_moved = place in self.heirs or place not in self.finder.parts
        change = "moved" if is_moved else "changed the type of"
        return f"a release has {change} {place}, and no mark converts this value"

    def _table_for(self, earlier: PlaceSet) -> ClassTable:
        """Return a table that reads some places as before their change, and skips none of them."""
        if earlier in self._tables:
            return self._tables[earlier]
        table = copy.copy(self.fit.table)
        table.present_names = {kind: dict(names) for kind, names in table.present_names.items()}
        table.earlier_types = dict(table.earlier_types)
        table.stored_items = dict(table.stored_items)
        table.rows = dict(table.rows)
        for place in earlier:
            kind, name = place
            if isinstance(kind, str):
                continue
            if place in self._moved_names:
                table.present_names[kind][self._moved_names[place]] = name
                if kind in table.stored_items:
                    table.place_items(kind, table.stored_items[kind])
            elif (was := self.finder.parts[place].marks.was) is not None:
                table.earlier_types[kind, name] = was
        if table.keys is not None:
            present = table.present_names
            keys = {kind: present[kind] for kind in present if issubclass(kind, dict)}
            table.keys = TypedKeys(self.fit.definition.types, table.stored_names, keys)
        self._tables[earlier] = table
        return table


def _as_annotated(method: Method, number: int) -> int | float | Decimal:
    """Return a whole number with the type of a result, or `back` would take it for converted."""
    tags = type_tags(method.result.shape(method.table.names))
    for kind in (int, float, Decimal):
        if library.name_of(kind) in tags:
            return kind(number)
    return number


def _share_converter(part: Typed, other: Typed) -> bool:
    mark = other.marks.conversion
    return mark is not None and mark.convert == part.marks.conversion.convert
