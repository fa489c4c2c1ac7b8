"""Hand out a value of the state: as a copy, or as a stand-in if the caller only passes through it.

In `state.orders[id]`, a stand-in takes the place of the dictionary, so that only one order is
copied. It exists only within that expression, and all that it returns is a copy, too.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterator
from operator import contains
from typing import Any, Final, NoReturn

from rafthttp.interpreter.next_use import ITEM, Use, find_next_use
from rafthttp.state.views.copies import CONSTANT
from rafthttp.state.views.moment import Moment

_CONTAINERS: Final = (dict, list, tuple, deque, bytearray)
_PLAIN_LOOKUPS: Final = tuple(kind.__getitem__ for kind in _CONTAINERS)
_CHANGING_METHODS: Final = frozenset({
    *("append", "appendleft", "clear", "extend", "extendleft", "insert", "move_to_end", "pop"),
    *("popitem", "popleft", "remove", "reverse", "rotate", "setdefault", "sort", "subtract"),
    "update",
})  # fmt: skip
_MISSING: Final = object()


def refuse_write(*_: Any) -> NoReturn:
    """Raise the error for a direct write."""
    raise TypeError(
        "only a command can change the state: write await node.call(...). To change a copy for"
        " this caller alone, first assign the value to a variable"
    )


def hand_out(moment: Moment, use: Use, get: Callable[..., Any], *args: Any) -> Any:
    """Return what an expression needs of the value that `get` finds in the state."""
    if use is Use.WRITE:
        refuse_write()
    return moment.look(_stand_in_or_copy, moment, use, get, args)


def _stand_in_or_copy(moment: Moment, use: Use, get: Callable[..., Any], args: Any) -> Any:
    value = get(*args)
    kind = type(value)
    if kind in CONSTANT:
        return value
    if kind in moment.table.records:
        if use is Use.ATTRIBUTE:
            return _ObjectPart(moment, value)
    elif use not in (Use.ANY, Use.UNKNOWN) and isinstance(value, _CONTAINERS):
        return _ContainerPart(moment, value)
    return moment.copy(value)


class _ObjectPart:
    """Stands for an object, of which the expression gets an attribute."""

    __slots__ = ("_source",)

    def __init__(self, moment: Moment, value: Any) -> None:
        self._source = (moment, value)

    def __getattribute__(self, name: str) -> Any:
        moment, value = object.__getattribute__(self, "_source")
        if name in moment.table.records[type(value)].fields:
            return hand_out(moment, find_next_use(name, 1), getattr, value, name)
        return getattr(moment.look(moment.copy, value), name)  # a method may change its object


class _ContainerPart:
    """Stands for a dictionary or a sequence."""

    __slots__ = ("_source",)

    def __init__(self, moment: Moment, container: Any) -> None:
        self._source = (moment, container)

    def __getattribute__(self, name: str) -> Any:
        moment, container = _source_of(self)
        if name == "get" and isinstance(container, dict):
            return lambda key, default=None: _get(moment, container, key, default)
        if name in _CHANGING_METHODS and not isinstance(container, tuple):
            refuse_write()
        return getattr(moment.look(moment.copy, container), name)

    def __getitem__(self, key: Any) -> Any:
        moment, container = _source_of(self)
        return hand_out(moment, find_next_use(ITEM, 1), _find_item, moment, container, key)

    def __contains__(self, item: object) -> Any:
        moment, container = _source_of(self)
        return moment.look(contains, container, item)

    def __len__(self) -> Any:
        moment, container = _source_of(self)
        return moment.look(len, container)

    def __iter__(self) -> Iterator[Any]:
        moment, container = _source_of(self)
        items: list[Any] = moment.look(lambda: moment.copy(list(container)))
        return iter(items)


def _source_of(part: _ContainerPart) -> tuple[Moment, Any]:
    source: tuple[Moment, Any] = object.__getattribute__(part, "_source")
    return source


def _get(moment: Moment, container: dict[Any, Any], key: Any, default: Any) -> Any:
    def copy_item() -> Any:
        item = container.get(key, _MISSING)
        return default if item is _MISSING else moment.copy(item)

    return moment.look(copy_item)


def _find_item(moment: Moment, container: Any, key: Any) -> Any:
    """Return `container[key]`, but leave the container as it is."""
    kind = type(container)
    if kind.__getitem__ not in _PLAIN_LOOKUPS:  # that of a subclass may change it
        return moment.copy(container)[key]
    if kind is dict or kind is Counter or not hasattr(kind, "__missing__"):
        return container[key]
    if (item := container.get(key, _MISSING)) is not _MISSING:
        return item
    if kind is defaultdict:
        return defaultdict(container.default_factory)[key]
    return moment.copy(container)[key]
