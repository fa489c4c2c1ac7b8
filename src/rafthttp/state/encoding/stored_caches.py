"""Let the cached values of stored objects end with the command or query that has computed them.

No snapshot has such a value, and a query leaves it on one copy only. A later command that read it
would get another result on each copy.

To search the state for them would take too long. So each cached property of a stored class notes
the objects in which it leaves a value, and takes no value from anywhere else.
"""

import functools
from collections.abc import Callable, Iterable
from contextlib import suppress
from contextvars import ContextVar
from types import MemberDescriptorType
from typing import Any, Final

from rafthttp.state.encoding.caches import method_caches
from rafthttp.state.values.records import Record, is_model


class Filled(dict[tuple[int, str], Any]):
    """Objects with a cached value, each by its id and the name of the property.

    Attributes:
        is_exclusive: whether only these values count, as from `BRIEF_CACHES_SINCE` on.
    """

    def __init__(self, *, is_exclusive: bool) -> None:
        self.is_exclusive = is_exclusive


filled_now: Final[ContextVar[Filled | None]] = ContextVar("filled_now", default=None)
"""Where the command or query that runs now notes such objects."""

_IS_WATCHED: Final = "_raft_is_watched"
"""Attribute of a descriptor or a function that notes its objects."""
_LACKING: Final = sentinel("_LACKING")


class StoredCaches:
    """The caches in the objects of one state. It is false if their classes have none.

    Args:
        records: of the classes that the state may hold.

    Attributes:
        filled: by commands. Unless it is exclusive, their values stay.

    Raises:
        TypeError: a cached property is compiled, so it cannot note its objects.
    """

    def __init__(self, records: Iterable[Record]) -> None:
        self.filled = Filled(is_exclusive=True)
        self._has_properties = False
        self._method_caches: list[Callable[[], None]] = []
        for record in records:
            self._method_caches += method_caches(record.kind)
            for name in record.cached_properties:
                self._has_properties = True
                _watch(record.kind, name)
            _watch_assignments(record)

    def __bool__(self) -> bool:
        return self._has_properties or bool(self._method_caches)

    def __deepcopy__(self, memo: object) -> StoredCaches:
        return self  # a copy of a state machine shares the context that has `filled`

    def clear(self) -> None:
        """Drop what commands have cached, unless the active version keeps that."""
        if self.filled.is_exclusive:
            drop_values(self.filled)
            for clear in self._method_caches:
                clear()

    def begin_query(self) -> None:
        """Let the query that runs in the present context note its own objects."""
        filled_now.set(Filled(is_exclusive=self.filled.is_exclusive))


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


def _find_values(holder: object, name: str) -> dict[str, Any]:
    """Return the `__dict__` of an object, and remove a cached value that must not be read.

    If `Filled.is_exclusive`, that is any value that the running command or query has not computed.
    For example, a copy of an object has the cached values of the original.
    """
    values: dict[str, Any] = getattr(holder, "__dict__", {})
    filled = filled_now.get()
    if filled is not None and filled.is_exclusive and (id(holder), name) not in filled:
        values.pop(name, None)
    return values


def _check_assignment(holder: object, name: str) -> None:
    if (filled := filled_now.get()) is not None and filled.is_exclusive:
        raise AttributeError(
            f"{type(holder).__name__}.{name} is a cached property, so a value that is assigned to"
            " it would be lost: make it a field, or delete the assignment. The command's earlier"
            " changes stay"
        )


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
            if (value := _find_values(holder, name).get(name, _LACKING)) is not _LACKING:
                return value
            _note(holder, name)
        return base.__get__(descriptor, holder, owner)

    def assign(_: object, holder: object, value: Any) -> None:
        _check_assignment(holder, name)
        vars(holder)[name] = value

    def delete(_: object, holder: object) -> None:
        try:
            del _find_values(holder, name)[name]
        except KeyError:
            raise AttributeError(f"{type(holder).__name__}.{name} has no cached value") from None

    methods = {"__get__": get, "__set__": assign, "__delete__": delete}
    return type(base.__name__, (base,), {**methods, "__slots__": (), _IS_WATCHED: True})


def _watch_assignments(record: Record) -> None:
    """Check the assignments that reach no `cached_property`: those of pydantic, and to a slot."""
    kind = record.kind
    names = {
        name
        for name in record.cached_properties
        if is_model(kind) or isinstance(getattr(kind, name), MemberDescriptorType)
    }
    assign = kind.__setattr__
    if names <= getattr(assign, _IS_WATCHED, set()):
        return

    @functools.wraps(assign)
    def assign_checked(holder: object, name: str, value: Any) -> None:
        if name in names:
            _check_assignment(holder, name)
        assign(holder, name, value)

    setattr(assign_checked, _IS_WATCHED, names)
    kind.__setattr__ = assign_checked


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
