"""Find what the type variables in an annotation stand for."""

import annotationlib
import sys
from collections.abc import Iterator, Sequence
from typing import Any, Concatenate, ParamSpec, TypeVar, TypeVarTuple, Unpack, get_args, get_origin

type Base = tuple[type, tuple[Any, ...]]
"""A base class, with the arguments that its subclass gives it."""


def parameters_of(generic: Any) -> tuple[Any, ...]:
    """Return the type variables of a class or an alias."""
    name = "__parameters__" if isinstance(generic, type) else "__type_params__"
    return tuple(getattr(generic, name, ()))


def has_default(variable: Any) -> bool:
    """Return whether a type variable has a default that describes values."""
    return not isinstance(variable, ParamSpec) and variable.has_default()


def list_bounds(variable: Any) -> tuple[Any, ...]:
    """Return the bound and the constraints of a type variable."""
    return (variable.__bound__, *variable.__constraints__) if isinstance(variable, TypeVar) else ()


def lists_parameters(argument: Any) -> bool:
    """Return whether an argument in brackets is for a `ParamSpec`, which describes no value."""
    is_list = isinstance(argument, tuple | list | ParamSpec)
    return is_list or argument is ... or get_origin(argument) is Concatenate


def has_variables(annotation: Any) -> bool:
    """Return whether an annotation has a type variable."""
    if isinstance(annotation, TypeVar | TypeVarTuple):
        return True
    return any(map(has_variables, get_args(annotation)))


def unpacked(annotation: Any) -> Any | None:
    """Return the `X` of `*X` or `Unpack[X]`, or None for any other annotation."""
    if get_origin(annotation) is Unpack:
        return get_args(annotation)[0]
    if getattr(annotation, "__unpacked__", False) is True:
        return annotation.__origin__[annotation.__args__]
    return None


def pair_arguments(parameters: Sequence[Any], args: Sequence[Any]) -> dict[Any, Any]:
    """Return the argument of each type variable that has one. That of `*Ts` is a tuple type."""
    at = next((at for at, one in enumerate(parameters) if isinstance(one, TypeVarTuple)), None)
    if at is None:
        return dict(zip(parameters, args, strict=False))
    end = max(len(args) - len(parameters[at + 1 :]), at)
    middle = tuple(args[at:end])
    only = unpacked(middle[0]) if len(middle) == 1 else None
    whole = only if isinstance(only, TypeVarTuple) else tuple[middle]  # type: ignore[valid-type]
    return dict(zip(parameters, [*args[:at], whole, *args[end:]], strict=False))


def find_field_owner(kind: type, name: str) -> type:
    """Return the class that declares a field of a class."""
    if hasattr(kind, "__required_keys__"):  # a typed dictionary repeats the keys of its bases
        bases = (base for base, _ in _list_bases(kind) if name in _annotated_names(base))
        return next((find_field_owner(base, name) for base in bases), kind)
    return next((base for base in kind.__mro__ if name in _annotated_names(base)), kind)


def find_method_owner(kind: type, name: str) -> type:
    """Return the class that defines a method of a class."""
    return next((base for base in kind.__mro__ if name in vars(base)), kind)


def trace_bases(kind: type, owner: type) -> list[Base]:
    """Return the bases that lead from a class to one of its ancestors, with that one last."""
    ways = list(_list_ways(kind, owner))
    return max(ways, key=lambda way: sum(bool(args) for _, args in way), default=[])


def list_ancestors(kind: type) -> Iterator[type]:
    """Yield a class and all its bases. Those of a typed dictionary are not in its `__mro__`."""
    yield kind
    for base, _ in _list_bases(kind):
        yield from list_ancestors(base)


def namespace_of(owner: Any) -> dict[str, Any]:
    """Return the global names of the module that defines a class, a function or an alias."""
    module = sys.modules.get(owner.__module__)
    return {} if module is None else vars(module)


def _list_ways(kind: type, owner: type) -> Iterator[list[Base]]:
    if kind is owner:
        yield []
        return
    for base, args in _list_bases(kind):
        for way in _list_ways(base, owner):
            yield [(base, args), *way]


def _list_bases(kind: type) -> Iterator[Base]:
    for base in vars(kind).get("__orig_bases__", kind.__bases__):
        origin = get_origin(base) or base
        if isinstance(origin, type):  # `TypedDict` and `NamedTuple` are functions
            yield origin, get_args(base)


def _annotated_names(kind: type) -> set[str]:
    """Return the names that a class itself gives a type, also with `attrs.field(type=…)`."""
    annotations = annotationlib.get_annotations(kind, format=annotationlib.Format.FORWARDREF)
    attributes = vars(kind).get("__attrs_attrs__", ())
    return {*annotations, *(one.name for one in attributes if not one.inherited)}
