"""Find the names and the objects that a function may use, itself or through those that it names.

This reads compiled code and follows objects, because its answers decide how a message is read and
whether an argument is accepted. They must be the same in a process that has no source files.
"""

import sys
from collections.abc import Callable, Collection, Iterable, Iterator
from types import FunctionType, GenericAlias, MappingProxyType
from typing import Any, Final, NamedTuple, Union

from rafthttp.interpreter.bytecode import list_globals, list_names_and_texts, list_used_variables
from rafthttp.interpreter.lazy_imports import is_waiting
from rafthttp.state.source.files import is_of_application
from rafthttp.state.source.names import (
    UnresolvedNameError,
    closure_of,
    find_name,
    is_class,
    is_module,
    list_wrapped,
    load_name,
    static_attribute,
)

_LIBRARIES: Final = sys.stdlib_module_names | {"rafthttp", "pydantic", "msgspec", "attr", "attrs"}


class Mentions(NamedTuple):
    """What one function mentions.

    Attributes:
        function: with its inner functions.
        names: its global variables, attributes and texts.
        objects: for which those stand, with the functions and classes that they wrap or hold.
    """

    function: FunctionType
    names: set[str]
    objects: list[Any]


def walk_mentions(
    users: Collection[Any], classes: Collection[type] = (), *, enters_libraries: bool = False
) -> Iterator[Mentions]:
    """Yield the mentions of some code, and of each function that it names.

    Args:
        users: functions, and classes with all their methods. Their packages are the application's.
        classes: whose methods and properties the code may call on any object.
        enters_libraries: whether to follow names into other installed packages.

    Raises:
        UnresolvedNameError: a function of the application has a lazy name whose import fails.
    """
    bases = [base for user in users if is_class(user) for base in user.__mro__]
    waiting = _unpack([*users, *(item for base in bases for item in vars(base).values())])
    seen: set[FunctionType] = set()
    for function in waiting:
        if not _has_own_code(function) or function in seen:
            continue
        seen.add(function)
        is_own = is_of_application(function.__globals__, *users)
        if not (is_own or enters_libraries):
            continue
        names = set(list_names_and_texts(function.__code__))
        try:
            objects = _list_objects(function, sorted(names), classes)
        except UnresolvedNameError:
            if is_own:
                raise
            objects = []  # a library may name a package that it does not require
        yield Mentions(function, names, objects)
        waiting += objects


def find_mentions(function: Callable[..., Any], classes: Collection[type] = ()) -> set[str]:
    """Return the names and texts in a function and in all that it names (`walk_mentions`)."""
    found = walk_mentions([function], classes, enters_libraries=True)
    return {name for mentions in found for name in mentions.names}


def find_used_variables(function: Callable[..., Any]) -> set[str]:
    """Return the parameters and local variables that the body of a function uses."""
    functions = filter(_has_own_code, _unpack([function]))
    return {name for one in functions for name in list_used_variables(one)}


def _has_own_code(value: Any) -> bool:
    """Return whether a value is a function, and belongs neither to Python nor to a data library."""
    if type(value) is not FunctionType or value.__code__.co_name == "__annotate__":
        return False
    return str(value.__globals__.get("__name__")).partition(".")[0] not in _LIBRARIES


def _list_objects(function: FunctionType, names: list[str], classes: Collection[type]) -> list[Any]:
    """Return the variables of a function, and each attribute with one of its names."""
    variables = [find_name(function.__globals__, name) for name in list_globals(function.__code__)]
    found = {id(value): value for value in (*variables, *closure_of(function).values())}
    holders = [*filter(_is_holder, found.values()), *classes]
    for holder in holders:
        for name in names:
            value = _find_attribute(holder, name)
            if is_module(holder) and id(value) not in found and _is_holder(value):
                holders.append(value)
            found[id(value)] = value
    return _unpack(found.values())


def _is_holder(value: Any) -> bool:
    return is_module(value) or is_class(value)


def _find_attribute(holder: Any, name: str) -> Any:
    """Return an attribute, but call no `__getattr__`: the name may be that of another object."""
    if not is_module(holder):
        return static_attribute(holder, name)
    if is_waiting(whole_name := f"{holder.__name__}.{name}"):  # as after `lazy import a.b`
        load_name(whole_name)
    return find_name(vars(holder), name)


def _unpack(values: Iterable[Any]) -> list[Any]:
    """Return some values, and the functions and classes that they wrap or hold."""
    found = {id(value): value for value in values}
    waiting = list(found.values())
    for value in waiting:
        parts = list_wrapped(value)
        if type(value) in (list, tuple, set, frozenset):
            parts = list(filter(callable, list(value)))
        elif type(value) in (dict, frozendict, MappingProxyType):
            parts = list(filter(callable, [*value, *value.values()]))
        elif type(value) in (Union, GenericAlias):
            parts = list(value.__args__)
        for part in parts:
            if id(part) not in found:
                found[id(part)] = part
                waiting.append(part)
    return waiting
