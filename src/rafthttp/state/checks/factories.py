"""Find the default factories of dataclasses, and of the classes of pydantic, attrs and msgspec."""

from functools import lru_cache
from typing import Any, NamedTuple

import msgspec


class Factory(NamedTuple):
    """The `default_factory` of a field.

    Attributes:
        function: makes the default.
        keywords: under which the constructor may take the field. A private attribute has none.
    """

    function: Any
    keywords: tuple[str, ...]


@lru_cache(maxsize=1024)
def factories_of(kind: Any) -> dict[str, Factory]:
    """Return the factories of a class, by the names of their fields."""
    found: dict[str, Factory] = {}
    for name, field in getattr(kind, "__dataclass_fields__", {}).items():
        found[name] = Factory(field.default_factory, (name,) if field.init else ())
    for name, field in getattr(kind, "__pydantic_fields__", {}).items():
        found[name] = Factory(field.default_factory, _list_keywords(name, field))
    for name, field in getattr(kind, "__private_attributes__", {}).items():
        found[name] = Factory(field.default_factory, ())
    for field in getattr(kind, "__attrs_attrs__", ()):
        keywords = (field.alias,) if field.init else ()
        found[field.name] = Factory(getattr(field.default, "factory", None), keywords)
    for field in msgspec.structs.fields(kind) if issubclass(kind, msgspec.Struct) else ():
        found[field.name] = Factory(field.default_factory, (field.name,))
    return {name: factory for name, factory in found.items() if callable(factory.function)}


def _list_keywords(name: str, field: Any) -> tuple[str, ...]:
    choices = getattr(field.validation_alias, "choices", [field.validation_alias])
    aliases = [getattr(choice, "path", [choice])[0] for choice in choices]
    return tuple(keyword for keyword in (field.alias, *aliases, name) if keyword is not None)
