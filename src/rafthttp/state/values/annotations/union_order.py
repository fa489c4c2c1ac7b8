"""Order the alternatives of a union, so that its spelling changes no stored name of a class."""

from collections.abc import Iterable
from typing import Annotated, Any, Union, get_args, get_origin

from rafthttp.interpreter.frozen_time import real_class


def sort_alternatives(annotations: Iterable[Any]) -> list[int]:
    """Return the positions of the parts of a union, in an order that no spelling changes."""
    keys = list(map(_sort_key, annotations))
    return sorted(range(len(keys)), key=keys.__getitem__)


def _sort_key(annotation: Any) -> str:
    origin, args = get_origin(annotation) or annotation, get_args(annotation)
    generic = getattr(origin, "__pydantic_generic_metadata__", None) or {}
    if generic.get("origin"):
        origin, args = generic["origin"], generic["args"]
    if origin is Annotated:
        return _sort_key(args[0])
    if origin is Union:
        return "|".join(sorted(map(_sort_key, args)))
    if isinstance(origin, sentinel):
        return f"{origin.__name__} {origin.__module__}"
    if not isinstance(origin, type):
        return ""
    origin = real_class(origin)
    return (
        f"{origin.__name__} {origin.__module__} {origin.__qualname__}{list(map(_sort_key, args))}"
    )
