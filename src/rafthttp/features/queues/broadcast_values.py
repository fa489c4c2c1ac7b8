"""The value of a broadcast as the body of a message, which has the form of a task's arguments."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final, TypeAlias

from msgspec.structs import replace

from rafthttp.features.queues.arguments import (
    TaskSignature,
    collect_types,
    write_body,
    write_with_classes,
)
from rafthttp.features.queues.earlier_broadcasts import (
    BodyChoice,
    ChangedAttribute,
    SecondBody,
    describe_change,
    join_bodies,
)
from rafthttp.state.encoding.context import DecimalSettings
from rafthttp.state.marks.conversions import Conversions, ShapeError
from rafthttp.state.marks.retyping import NO_BACK
from rafthttp.state.values.annotations.descriptions import Typed
from rafthttp.state.values.annotations.kinds import changes_type
from rafthttp.state.values.annotations.nested_kinds import AnyKind
from rafthttp.state.values.annotations.types import Types

_log: Final = logging.getLogger("rafthttp.node")

_Place: TypeAlias = tuple[type, str]
"""A class, and the name of one of its attributes."""


def write_broadcast(value: object) -> bytes:
    """Do the same as `write_body`, and add what old subscribers need.

    A moved value also gets its old place, and a value of another type gets a second body.
    """
    body, classes = write_with_classes([value], {})
    if conversions := _build_moves_back(classes):
        try:
            value = _convert_back(conversions, value)
        except ShapeError as error:  # new subscribers must get a value that has no way back
            _warn_of_old_subscribers(str(error))
        else:
            body = write_body([value], {})
    if changes := _build_type_changes(classes):
        return changes.add_earlier_body(body, value)
    return body


def _convert_back(conversions: Conversions, value: object) -> object:
    return conversions.to_earlier("", {"value": Typed(AnyKind())}, {"value": value})["value"]


class _TypeChanges:
    """The attributes of some classes whose mark `Was` has `back`. It is false if there are none."""

    def __init__(self, types: Types) -> None:
        self._types = types
        self._attributes: dict[_Place, ChangedAttribute] = {}
        self._conversions: dict[tuple[tuple[_Place, ...], bool], Conversions] = {}
        for kind, known in types.classes.items():
            for name, field in known.kind.fields.items():
                marks = known.marks[name]
                has_back = any(mark.back for mark in marks.converters)
                if has_back and changes_type(field) and not marks.is_removed:
                    self._attributes[kind, name] = describe_change(types, kind, name, field)

    def __bool__(self) -> bool:
        return bool(self._attributes)

    def add_earlier_body(self, body: bytes, value: object) -> bytes:
        """Return the `body` of a value together with the one for old subscribers."""
        places = tuple(self._attributes)
        try:
            earlier = self._write_earlier(value, places)
        except TypeError:  # a subscriber may be old only in the other attributes
            places = self._find_places_with_way_back(value)
            earlier = self._write_earlier(value, places) if places else body
        attributes = [
            replace(attribute, is_converted=place in places)
            for place, attribute in self._attributes.items()
        ]
        if earlier == body and len(places) == len(attributes):
            return body
        is_reversible = self._is_reversible(value, places, earlier)
        second = SecondBody(b"" if earlier == body else earlier, attributes, is_reversible)
        if joined := join_bodies(body, second):
            return joined
        _warn_of_new_types("it is too large to be sent in both types")
        unconverted = [replace(attribute, is_converted=False) for attribute in attributes]
        return join_bodies(body, SecondBody(b"", unconverted, is_reversible=False)) or body

    def _find_places_with_way_back(self, value: object) -> tuple[_Place, ...]:
        places: tuple[_Place, ...] = ()
        for place in self._attributes:
            try:
                self._write_earlier(value, (*places, place))
            except TypeError as error:
                _warn_of_new_types(str(error))
            else:
                places += (place,)
        return places

    def _is_reversible(self, value: object, places: tuple[_Place, ...], earlier: bytes) -> bool:
        """Return whether the types of the values in an earlier body show what to convert."""
        try:
            return self._write_earlier(value, places, converts_overlap=False) == earlier
        except TypeError:
            return False

    def _write_earlier(
        self, value: object, places: tuple[_Place, ...], *, converts_overlap: bool = True
    ) -> bytes:
        """Return a body with the earlier types in some places, or raise `TypeError`."""
        key = (places, converts_overlap)
        if key not in self._conversions:
            names: dict[type, list[str]] = {}
            for kind, name in places:
                names.setdefault(kind, []).append(name)
            self._conversions[key] = Conversions(
                [self._types], names, None, converts_overlap=converts_overlap
            )
        return write_body([_convert_back(self._conversions[key], value)], {})


@lru_cache(maxsize=256)
def _build_type_changes(classes: tuple[type, ...]) -> _TypeChanges:
    return _TypeChanges(collect_types(classes))


@lru_cache(maxsize=256)
def _warn_of_new_types(cause: str) -> None:
    _log.warning("subscribers with the earlier release skip a broadcast: %s", cause)


@lru_cache(maxsize=256)
def _warn_of_old_subscribers(cause: str) -> None:
    _log.warning(
        "subscribers with the earlier release do not get the moved values of a broadcast: %s", cause
    )


@lru_cache(maxsize=256)
def _build_moves_back(classes: tuple[type, ...]) -> Conversions:
    types = collect_types(classes)
    places: dict[type, list[str]] = {}
    for kind, known in types.classes.items():
        for name, marks in known.marks.items():
            if marks.is_removed and marks.conversion and marks.conversion.back:
                places.setdefault(kind, []).append(name)
            elif marks.is_removed and marks.conversion:
                _warn_of_old_subscribers(f"{known.name}.{name} {NO_BACK}")
            elif marks.earlier_names and known.form == "object" and name in known.defaults:
                _warn_of_old_subscribers(f"{known.name}.{name} is renamed, so they get its default")
    return Conversions([types], places, None, keeps_filled=True)


@lru_cache(maxsize=256)
def build_value_reader(kind: Any) -> Callable[..., Any]:
    """Return a function that decodes a broadcast's body as a `kind`, or raises `TypeError`."""

    # A broadcast is read like the only argument of a task. Errors name this function.
    def subscribe(value: Any) -> None: ...

    subscribe.__annotations__ = {"value": kind}
    signature = TaskSignature("subscribe", subscribe, is_subscriber=True)
    table = signature.method.table
    choice = BodyChoice(collect_types((kind,)))

    def read(body: bytes, decimals: DecimalSettings | None = None) -> Any:
        return signature.read(choice.choose(body), table, is_strict=False, decimals=decimals)[0]

    return read
