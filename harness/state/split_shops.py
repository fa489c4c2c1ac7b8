"""Three releases of a shop: cents become euros, and a name is split in two."""

import dataclasses
from decimal import Decimal
from functools import cache
from types import new_class
from typing import Annotated, Any, NamedTuple, NotRequired, TypedDict

import attrs
import msgspec
import pydantic

from rafthttp import Removed, StateMachine, Was, command, query

_BASES = {"model": pydantic.BaseModel, "struct": msgspec.Struct, "tuple": NamedTuple}
_DECORATORS = {"dataclass": dataclasses.dataclass, "attrs": attrs.define}
FORMS = [*_BASES, *_DECORATORS, "dict"]


def to_euros(cents: int) -> Decimal:
    """Convert a price."""
    return Decimal(cents) / 100


def split(name: str) -> tuple[str, str]:
    """Split a name, or raise `ValueError` for a single word."""
    first, last = name.rsplit(" ", 1) if name else ("", "")
    return first, last


Price = Annotated[Decimal, Was(int, convert=to_euros)]
Name = Annotated[str, Removed(into=("first", "last"), convert=split)]


class Release(NamedTuple):
    """A state machine, with the same guest and the same price of 12.50 in its own shape."""

    shop: Any
    ann: Any
    price: Any


def _declare_guest(form: str, parts: dict[str, Any]) -> Any:
    if form == "dict":
        return TypedDict("Guest", {name: NotRequired[kind] for name, kind in parts.items()})
    body = {"__annotations__": parts, "__module__": __name__, **dict.fromkeys(parts, "")}
    bases = (_BASES[form],) if form in _BASES else ()
    kind = new_class("Guest", bases, exec_body=lambda namespace: namespace.update(body))
    return _DECORATORS[form](kind) if form in _DECORATORS else kind


def _declare_shop(number: int, guest_type: Any, price_type: Any) -> Any:
    class Shop(StateMachine):
        version = min(number, 2)
        guests: list[guest_type]
        total: price_type = 0 if number == 1 else Decimal(0)

        @command
        def add(self, guest: guest_type) -> guest_type:
            self.guests.append(guest)
            return guest

        @command
        def pay(self, price: price_type) -> price_type:
            self.total += price
            return self.total

        @command
        def fee(self) -> price_type:
            return 500 if self.entry.version == 1 else 5

        @query
        def list_guests(self) -> list[guest_type]:
            return self.guests

        @query
        def get_total(self) -> price_type:
            return self.total

        @query
        def has_total(self, price: price_type) -> bool:
            return self.total == price

        if number == 1:

            @command
            def greet(self, name: str = "") -> str:
                return name

        elif number == 2:

            @command
            def greet(self, name: Name = "", first: str = "", last: str = "") -> str:
                return f"{last}, {first}"

        else:

            @command
            def greet(self, first: str = "", last: str = "") -> str:
                return f"{last}, {first}"

    return Shop


@cache
def releases(form: str = "model") -> tuple[Release, Release, Release]:
    """Return the first release, the one with the marks, and the one that has deleted them."""
    first = _declare_guest(form, {"name": str})
    marked = _declare_guest(form, {"name": Name, "first": str, "last": str})
    clean = _declare_guest(form, {"first": str, "last": str})
    return (
        Release(_declare_shop(1, first, int), first(name="Ann Lee"), 1250),
        Release(_declare_shop(2, marked, Price), marked(first="Ann", last="Lee"), Decimal("12.5")),
        Release(_declare_shop(3, clean, Decimal), clean(first="Ann", last="Lee"), Decimal("12.5")),
    )
