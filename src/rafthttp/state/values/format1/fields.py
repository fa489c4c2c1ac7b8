"""The fields of a state machine in the snapshots and checksums of format 1."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, Final

from msgspec.inspect import type_info

from rafthttp.raft.errors import describe_error
from rafthttp.state.values.format1.methods import can_describe
from rafthttp.state.values.format1.pieces import can_split, capture
from rafthttp.state.values.format1.shapes import describe_object, is_dict, is_list
from rafthttp.state.values.format1.unusual_values import decode_unusual
from rafthttp.state.values.format1.values import ENCODER, make_decoder

_NEWEST_ITEMS: Final = 8
_ITEM_SIZE_BYTES_MAX: Final = 64 << 10
"""Of bytes in a dictionary. Eight whole values of 16 MiB would hold up heartbeats."""


class OldFields:
    """The fields of one class.

    Args:
        name: of the class, for errors.
        fields: the annotation and the default of each. Those that this format cannot describe are
            left out: they are newer than all who read it.

    Attributes:
        types: of the fields that this format has.
        shape: their types and defaults, as one object.
    """

    def __init__(self, name: str, fields: Mapping[str, tuple[Any, Any]]) -> None:
        self._name = name
        described = [(one, *pair) for one, pair in fields.items() if can_describe(*pair)]
        self.types = {one: kind for one, kind, _ in described}
        self.shape = describe_object(described)
        self._decoders = {one: make_decoder(kind) for one, kind in self.types.items()}
        self._splits = {one: can_split(type_info(kind)) for one, kind in self.types.items()}

    def capture(self, values: Mapping[str, Any], names: list[str]) -> Iterator[tuple[str, Any]]:
        """Yield some fields with their names. One with many items comes in several pieces."""
        for name in names:
            for piece in capture(values[name], split=self._splits[name]):
                yield name, piece

    def newest_items(self, name: str, value: Any) -> bytes:
        """Encode the last items of a field as they are after a restart, such as `5.0` for `5`."""
        if is_dict(value):
            newest = itertools.islice(reversed(value.items()), _NEWEST_ITEMS)
            value = {key: _shortened(item) for key, item in newest}
        elif is_list(value):
            value = value[-_NEWEST_ITEMS:]
        return ENCODER.encode(self._decoders[name].decode(ENCODER.encode(value)))

    def decode(self, pieces: Iterator[tuple[str, bytes]], values: dict[str, Any]) -> None:
        """Replace initial values by those in the encoded pieces of `capture`.

        Fields that are missing keep their defaults, as an earlier release did not know them yet.
        Unknown ones are left out: no command has used them yet, or this program would not run.
        """
        seen: set[str] = set()
        for name, encoded in pieces:
            if name not in self.types:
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

    def decode_piece(self, name: str, encoded: bytes) -> Any:
        """Decode one piece of a field, or raise `TypeError`."""
        with suppress(Exception):  # a validator of the application may raise anything
            return self._decoders[name].decode(encoded)
        try:
            return decode_unusual(encoded, self.types[name])
        except Exception as error:
            raise TypeError(f"the field {name} of {self._name}: {describe_error(error)}") from error


def _shortened(item: Any) -> Any:
    return item[:_ITEM_SIZE_BYTES_MAX] if isinstance(item, bytes) else item
