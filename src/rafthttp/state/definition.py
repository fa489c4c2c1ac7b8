"""What the class of a state machine declares: its fields, commands and queries."""

from __future__ import annotations

import copy
import inspect
from collections.abc import Iterator
from contextlib import suppress
from types import GenericAlias
from typing import Any, ClassVar, Final, get_args, get_origin, get_type_hints

from msgspec.inspect import type_info

from rafthttp.raft.errors import describe_error
from rafthttp.state.methods import Method
from rafthttp.state.pieces import can_split, capture
from rafthttp.state.schema import Schema
from rafthttp.state.shapes import describe_object, is_dict
from rafthttp.state.unusual_values import decode_unusual
from rafthttp.state.values import ENCODER, check_type, make_decoder

KIND: Final = "_raft_kind"
"""Attribute of a function that is a command or a query."""
COMMAND: Final = "command"
QUERY: Final = "query"

_EMPTY: Final[tuple[Any, ...]] = (dict, list, str, bytes, int, float, bool)
"""A field of one of these types needs no default: it begins empty, as zero or as False."""


class Definition:
    """The fields, commands and queries of a class.

    Args:
        machine: the class.
        prefix: begins the names of its commands and queries in the log.

    Attributes:
        name: of the class, for errors.
        methods: commands and queries, by their names in the log.
        fields: the type of each field.

    Raises:
        TypeError: a type cannot be sent, or a field needs a default.
    """

    def __init__(self, machine: type, prefix: str) -> None:
        self.name = machine.__name__
        self.methods: dict[str, Method] = {}
        for _, function in inspect.getmembers(machine, inspect.isfunction):
            kind = vars(function).get(KIND)
            if kind is not None:
                plain = inspect.unwrap(function)
                method = Method(self.name, prefix, plain, is_query=kind == QUERY)
                self.methods[method.name] = method
        self.fields: dict[str, Any] = {}
        self._defaults: dict[str, Any] = {}
        for name, kind in get_type_hints(machine, include_extras=True).items():
            if get_origin(kind) is ClassVar or kind is ClassVar:
                continue
            where = f"the field {name} of {self.name}"
            if name in vars(machine.__mro__[-2]):
                raise TypeError(f"{where} needs another name: StateMachine uses this one")
            origin: Any = get_origin(kind)
            if _is_dict_subclass(origin) and len(get_args(kind)) == 2:
                # A subclass, such as a sorted dictionary, is written like a dictionary.
                self.fields[name] = GenericAlias(dict, get_args(kind))
                check_type(self.fields[name], where)
                self._defaults[name] = getattr(machine, name, origin())
                continue
            check_type(kind, where)
            self.fields[name] = kind
            self._defaults[name] = _default(machine, name, kind, where)
        self._decoders = {name: make_decoder(kind) for name, kind in self.fields.items()}
        self._splits = {name: can_split(type_info(kind)) for name, kind in self.fields.items()}

    def schema(self, version: int) -> Schema:
        """Return what a program with this class and version knows."""
        fields = [(name, kind, self._defaults[name]) for name, kind in self.fields.items()]
        commands = {name: one.shape for name, one in self.methods.items() if not one.is_query}
        return Schema(version, describe_object(fields), commands)

    def initial_values(self) -> dict[str, Any]:
        """Return new values for all fields."""
        return {name: copy.deepcopy(default) for name, default in self._defaults.items()}

    def capture_fields(self, values: dict[str, Any]) -> Iterator[tuple[str, Any]]:
        """Yield every field with its name. One with many items comes in several pieces."""
        for name in self.fields:
            for piece in capture(values[name], split=self._splits[name]):
                yield name, piece

    def normalized(self, name: str, value: Any) -> bytes:
        """Encode a value of a field as it is after a restart, such as `5.0` for `5` in a float."""
        return ENCODER.encode(self._decoders[name].decode(ENCODER.encode(value)))

    def decode_fields(self, pieces: Iterator[tuple[str, bytes]]) -> dict[str, Any]:
        """Return the values of all fields from the encoded pieces of `capture_fields`.

        Fields that are missing have their defaults, as an earlier release did not know them yet.
        Unknown ones are left out: no command has used them yet, or this program would not run.
        """
        values = self.initial_values()
        seen: set[str] = set()
        for name, encoded in pieces:
            if name not in self.fields:
                continue
            piece = self.decode_piece(name, encoded)
            if is_dict(piece) and is_dict(values[name]):
                if name not in seen:
                    values[name].clear()  # the field keeps its class
                values[name].update(piece)
            elif name not in seen:
                values[name] = piece
            else:
                values[name].extend(piece)
            seen.add(name)
        return values

    def decode_piece(self, name: str, encoded: bytes) -> Any:
        """Decode one piece of a field, or raise `TypeError`."""
        with suppress(Exception):  # a validator of the application may raise anything
            return self._decoders[name].decode(encoded)
        try:
            return decode_unusual(encoded, self.fields[name])
        except Exception as error:
            raise TypeError(f"the field {name} of {self.name}: {describe_error(error)}") from error


def _is_dict_subclass(origin: object) -> bool:
    # `typing.is_typeddict` does not know the `TypedDict` of typing_extensions.
    return dict in getattr(origin, "__bases__", ()) and not hasattr(origin, "__required_keys__")


def _default(machine: type, name: str, kind: Any, where: str) -> Any:
    """Return the value with which a field begins."""
    if hasattr(machine, name):
        default = getattr(machine, name)
        try:
            make_decoder(kind).decode(ENCODER.encode(default))
        except Exception as error:  # noqa: BLE001 - of msgspec, or of a model
            raise TypeError(f"{where} has a default that does not fit its type: {error}") from None
        return default
    if type(None) in get_args(kind):
        return None
    plain: Any = get_origin(kind) or kind
    if plain not in _EMPTY:
        raise TypeError(f"{where} needs a default")
    return plain()
