"""Let the cached values of stored objects end with the command or query that has computed them.

No snapshot has such a value, and a query leaves it on one copy only. A later command that read it
would get another result on each copy.

To search the state for them would take too long. So each cached property of a stored class notes
the objects in which it leaves a value.
"""

import functools
from collections.abc import Callable, Iterable
from contextlib import suppress
from contextvars import ContextVar
from types import MemberDescriptorType
from typing import Any, Final

from rafthttp.state.encoding.caches import method_caches
from rafthttp.state.values.records import Record

type Filled = dict[tuple[int, str], Any]
"""Objects with a cached value, each by its id and the name of the property."""

filled_now: Final[ContextVar[Filled | None]] = ContextVar("filled_now", default=None)
"""Where the command or query that runs now notes such objects."""

_IS_WATCHED: Final = "_raft_is_watched"
"""Attribute of a descriptor or a function that notes its objects."""


class StoredCaches:
    """The caches in the objects of one state. It is false if their classes have none.

    Args:
        records: of the classes that the state may hold.

    Attributes:
        filled: by commands.
        outlast_commands: whether a version from before `BRIEF_CACHES_SINCE` is active.

    Raises:
        TypeError: a cached property is compiled, so it cannot note its objects.
    """

    def __init__(self, records: Iterable[Record]) -> None:
        self.filled: Filled = {}
        self.outlast_commands = False
        self._has_properties = False
        self._method_caches: list[Callable[[], None]] = []
        for record in records:
            self._method_caches += method_caches(record.kind)
            for name in record.cached_properties:
                self._has_properties = True
                _watch(record.kind, name)

    def __bool__(self) -> bool:
        return self._has_properties or bool(self._method_caches)

    def __deepcopy__(self, memo: object) -> StoredCaches:
        return self  # a copy of a state machine shares the context that has `filled`

    def clear(self) -> None:
        """Drop what commands have cached, unless the active version keeps that."""
        if not self.outlast_commands:
            drop_values(self.filled)
            for clear in self._method_caches:
                clear()


def drop_values(filled: Filled) -> None:
    """Remove the cached values from some objects, and forget the objects."""
    while filled:
        (_, name), holder = filled.popitem()
        slot = getattr(type(holder), name, None)
        if isinstance(slot, MemberDescriptorType):
            with suppress(AttributeError):  # the application has deleted the value
                slot.__delete__(holder)
        else:
            getattr(holder, "__dict__", {}).pop(name, None)


def _note(holder: object, name: str) -> None:
    if (filled := filled_now.get()) is not None:
        filled[id(holder), name] = holder


def _watch(kind: Any, name: str) -> None:
    """Let one cached property of a class note its objects."""
    descriptor = next(vars(base)[name] for base in kind.__mro__ if name in vars(base))
    if isinstance(descriptor, MemberDescriptorType):
        _watch_slots(descriptor.__objclass__)
    elif not hasattr(descriptor, _IS_WATCHED):
        try:  # the object stays, because pydantic and the checks of source recognize it
            descriptor.__class__ = _build_noting_class(type(descriptor), name)
        except TypeError:
            raise TypeError(
                f"{kind.__name__}.{name} would keep its value on one copy of the state only: use"
                " functools.cached_property"
            ) from None


def _build_noting_class(base: Any, name: str) -> type:
    """Return a subclass of a `cached_property`, such as that of functools or of Django."""

    def get(descriptor: object, holder: object, owner: type | None = None) -> Any:
        if holder is not None:
            _note(holder, name)
        return base.__get__(descriptor, holder, owner)

    return type(base.__name__, (base,), {"__get__": get, "__slots__": (), _IS_WATCHED: True})


def _watch_slots(kind: Any) -> None:
    """Watch a class of attrs with slots, whose `__getattr__` fills those of cached properties."""
    compute = vars(kind).get("__getattr__")
    if compute is None or hasattr(compute, _IS_WATCHED):
        return
    names = Record(kind, [field.name for field in kind.__attrs_attrs__]).cached_properties

    @functools.wraps(compute)
    def get_missing(holder: object, name: str) -> Any:
        if name in names:
            _note(holder, name)
        return compute(holder, name)

    setattr(get_missing, _IS_WATCHED, True)
    kind.__getattr__ = get_missing
