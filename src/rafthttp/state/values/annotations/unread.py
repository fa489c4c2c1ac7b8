"""Compare with the descriptions of raft-http 0.13 and before, which read fewer annotations.

Where a kind has `was_unread`, such a description has `Any`, or a tuple with the wrong items. The
unchanged class must fit it. Its values stay as they were stored, even if they lack the type.
"""

import copy
from collections import defaultdict
from typing import Any, Final, get_origin

from rafthttp.state.values.annotations.aliases import unwrapped
from rafthttp.state.values.annotations.kinds import (
    ANY,
    ITEMS,
    Kind,
    LimitedKind,
    Names,
    Shape,
    UnionKind,
    present_kind,
)
from rafthttp.state.values.annotations.places import Place
from rafthttp.state.values.sentinels import SentinelClass

UNREAD: Final = "unread"
"""A further alternative in the shape of such a kind. It is never stored."""
UNREAD_TAGS: Final = (ANY, ITEMS)
"""The stored alternatives that fit it."""


class _Described(Kind):
    """A part whose shape is known."""

    def __init__(self, shape: Shape) -> None:
        super().__init__(Any)
        self._shape = shape

    def shape(self, names: Names) -> Shape:
        return self._shape


def shape_with_unread(kind: Kind, names: Names) -> Shape:
    """Return the shape of a kind, with `UNREAD` in each place that was not read."""
    whole = copy.copy(present_kind(kind))
    whole.parts = [_Described(shape_with_unread(part, names)) for part in whole.parts]
    return [*whole.shape(names), [UNREAD]] if whole.was_unread else whole.shape(names)


class Namings:
    """Records which classes the annotations name in the places that those releases have read."""

    def __init__(self) -> None:
        self._by_holder: defaultdict[type | None, set[type]] = defaultdict(set)
        """Under None are those that stand in no stored class."""

    def add(self, kind: type, place: Place) -> None:
        """Note that an annotation names a class."""
        if not place.was_unread and not isinstance(kind, SentinelClass):
            self._by_holder[None if place.holder is None else place.holder.kind].add(kind)

    def find_read_classes(self) -> set[type]:
        """Return the classes that those releases have found."""
        found: set[type] = set()
        waiting = set(self._by_holder[None])
        while waiting:
            found.add(kind := waiting.pop())
            waiting |= self._by_holder[kind] - found
        return found


def may_begin_with_none(annotation: Any, kind: Kind) -> bool:
    """Return whether those releases have taken a field for `Any`, so that it may hold None."""
    return get_origin(unwrapped(annotation)) is not tuple and _was_any(present_kind(kind))


def _was_any(kind: Kind) -> bool:
    has_alternatives = isinstance(kind, UnionKind | LimitedKind)
    return kind.was_unread or (has_alternatives and any(map(_was_any, kind.parts)))


def thawed(value: Any) -> Any:
    """Return the default of an argument as those releases converted it: without a `frozendict`."""
    if type(value) in (dict, frozendict):
        return {key: thawed(item) for key, item in value.items()}
    return type(value)(map(thawed, value)) if type(value) in (list, tuple) else value
