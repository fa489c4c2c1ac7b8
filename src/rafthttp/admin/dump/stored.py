"""`StoredReader`: reads the pieces of fields as a member does, with stand-ins for all classes.

A container becomes a `list` or a `dict`, an object a `StoredObject`, and most other values that
are not plain a `StoredValue`. Those two are equal only to themselves, so keys stay distinct.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Container, Mapping
from datetime import timedelta, timezone
from functools import cache, lru_cache, partial
from typing import Any, ClassVar, Final

from rafthttp.features.queues.bodies.masking import is_secret_name
from rafthttp.state.values import library
from rafthttp.state.values.annotations.descriptions import ClassDescription
from rafthttp.state.values.columns import ColumnReader
from rafthttp.state.values.custom import CUSTOM
from rafthttp.state.values.fields import FieldReader
from rafthttp.state.values.large_trees import Data
from rafthttp.state.values.library import Box, Row, Value
from rafthttp.state.values.records import ABSENT, GIVEN, Record
from rafthttp.state.values.table import ClassTable, Layout

_PRIVATE: Final = "__pydantic_private__"
"""The stored attribute in which a `RootModel` has its private attributes."""
_LISTS: Final = (".list", ".deque")
_DICTIONARIES: Final = (".dict", ".OrderedDict", ".Counter", ".defaultdict", ".SortedDict")
_BUILT: Final = (
    *(".tuple", ".bytearray", ".complex", ".Fraction", ".UUID"),
    *(".datetime", ".date", ".time", ".timedelta", ".timezone", ".ZoneInfo"),
)
"""These need only Python itself, and their parts are not what a person would read."""
_PART_NAMES: Final = {
    ".Pattern": ("pattern", "flags"),
    ".NameEmail": ("name", "email"),
    ".Ext": ("code", "data"),
}


class StoredObject:
    """An object or a named tuple. Each stored class has a subclass.

    Attributes:
        stored_name: of its class.
        names: the stored names of its attributes. The extra fields of a model are under `EXTRA`.
        values: of these attributes.
    """

    __slots__ = ("names", "values")

    stored_name: ClassVar[str] = ""
    names: tuple[str, ...]
    values: tuple[Any, ...]


class StoredValue:
    """A value that is shown as another one, such as a `Decimal` as its text."""

    __slots__ = ("is_secret", "shown")

    def __init__(self, shown: Any = None, *, is_secret: bool = False) -> None:
        self.shown = shown
        self.is_secret = is_secret


class _AnyAttributes(Record):
    """Takes whichever attributes the data has."""

    def __init__(self, kind: type[StoredObject]) -> None:
        super().__init__(kind, ())
        self.takes_setattr = False

    def fill(self, made: Any, attributes: dict[str, Any]) -> None:
        attributes.pop(GIVEN, None)
        attributes.pop(ABSENT, None)
        attributes.update(attributes.pop(_PRIVATE, None) or {})
        made.names = _interned(tuple(attributes))
        made.values = tuple(attributes.values())


@lru_cache(maxsize=1024)
def _interned(names: tuple[str, ...]) -> tuple[str, ...]:
    return names


def _named_parts(kind: type[StoredObject], names: tuple[str, ...], *parts: Any) -> StoredObject:
    if len(parts) > len(names):
        raise ValueError(f"a {kind.__name__} has more items than its class")
    made = kind()
    made.names = _interned(names[: len(parts)])
    made.values = parts
    return made


def _enum_member(value: Any, name: str | None = None) -> StoredValue:
    return StoredValue(value if name is None else name)


def _layout(kind: type[StoredObject], described: ClassDescription) -> Layout:
    build: Callable[..., Any]
    if described.form == "object":
        return _AnyAttributes(kind)
    if described.form == "tuple":
        build = partial(_named_parts, kind, tuple(described.values))
    elif described.form == "enum":
        build = lru_cache(maxsize=1024, typed=True)(_enum_member)
    else:
        build = partial(StoredValue, is_secret=is_secret_name(described.name))
    return Value("", tuple, build)


@cache
def _library_row(name: str) -> Row:
    if name in _BUILT:
        return library.row_named(name)
    if name in _LISTS:
        return Box(name, tuple, lambda *_: [])
    if name in _DICTIONARIES:
        return Box(name, tuple, lambda *_: {})
    if name == ".TzInfo":
        return Value(name, tuple, lambda seconds: timezone(timedelta(seconds=seconds)))
    if name in _PART_NAMES:
        return Value(name, tuple, partial(_named_parts, StoredObject, _PART_NAMES[name]))
    return Value(name, tuple, partial(StoredValue, is_secret=is_secret_name(name)))


class _StandIns(ClassTable):
    def __init__(self, classes: Mapping[str, ClassDescription]) -> None:
        names = {
            type("Stored", (StoredObject,), {"__slots__": (), "stored_name": name}): name
            for name in classes
        }
        super().__init__({kind: _layout(kind, classes[names[kind]]) for kind in names}, names)

    def row_named(self, name: str) -> Row:
        return _library_row(name) if name.startswith(".") else super().row_named(name)


class _TreeReader(ColumnReader):
    def other(self, name: Any, tree: dict[str, Any]) -> Any:
        if name == CUSTOM:  # its type is unknown, and may be a secret
            return StoredValue(json.loads(tree["v"][-1]), is_secret=True)
        return super().other(name, tree)


class StoredReader(FieldReader):
    """Reads pieces, and keeps only the objects that some tree refers to.

    Args:
        classes: by their stored names.
        referred: the numbers of these objects.

    Attributes:
        shared: the ids of those that were read so far.
    """

    def __init__(self, classes: Mapping[str, ClassDescription], referred: Container[int]) -> None:
        table = _StandIns(classes)
        super().__init__(table)
        self._reader = _TreeReader(table)
        self._kept = referred
        self.shared: set[int] = set()

    def read_piece(self, data: Data) -> Any:
        """Read the next piece, and return its field. A damaged piece may raise any exception."""
        objects = self._reader.objects
        first = len(objects)
        value = self.read(data, dict)
        for number in range(first, len(objects)):
            if number in self._kept and objects[number] is not None:  # or its field was skipped
                self.shared.add(id(objects[number]))
            else:
                objects[number] = None
        return value
