"""Split the fields of a state into pieces, so that a snapshot needs little memory of its own.

Commands go on while a snapshot is written. So a piece that a command could change in place is
encoded at once. A piece of text, bytes and numbers shares them with the state until it is written.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Iterator
from operator import length_hint
from typing import Any, Final

import msgspec

from rafthttp.state.shapes import is_dict, is_list
from rafthttp.state.values import ENCODER

_ITEMS_MAX: Final = 10_000
"""Items of a dictionary or list that are encoded at a time. msgspec holds Python's global lock for
so long (about a millisecond), and no heartbeat is sent meanwhile."""

_LENGTH_MAX: Final = 1 << 20
"""Total length of the text and bytes in a piece of several items, for the same reason."""

_IMMUTABLE: Final = frozenset({type(None), bool, int, float, str, bytes})


def capture(value: Any, items_max: int = _ITEMS_MAX) -> Iterator[Any]:
    """Yield the value of a field in pieces for `ENCODER`, which later commands do not change."""
    if not (is_dict(value) or is_list(value)):
        yield value if type(value) in _IMMUTABLE else _encoded(value)
        return
    items: Iterator[Any] = iter(value.items() if is_dict(value) else value)
    for _ in range(0, max(len(value), 1), items_max):
        taken = itertools.islice(items, items_max)
        piece = dict(taken) if is_dict(value) else list(taken)
        parts: Iterable[Any] = piece.values() if is_dict(piece) else piece
        if not _IMMUTABLE.issuperset(map(type, parts)):
            yield _encoded(piece)
        elif len(piece) > 1 and (excess := sum(map(length_hint, parts)) // _LENGTH_MAX):
            yield from capture(piece, max(len(piece) // (excess + 1), 1))
        else:
            yield piece


def _encoded(value: object) -> msgspec.Raw:
    return msgspec.Raw(ENCODER.encode(value))
