"""Releases that split a name and turn cents into euros, with every kind of class for an order."""

import dataclasses
from decimal import Decimal
from functools import partial
from typing import Annotated, NamedTuple, NotRequired, TypedDict

import attrs
import msgspec
import pydantic

from rafthttp import Removed, StateMachine, Was, command


def to_euros(cents):
    """Convert a price."""
    return Decimal(cents) / 100


def to_cents(euros):
    """Convert a price back, and cut off parts of a cent."""
    return int(euros * 100)


def split(name):
    """Return the first and the last name."""
    first, _, last = name.partition(" ")
    return first, last


Price = Annotated[Decimal, Was(int, convert=to_euros)]
Name = Annotated[str, Removed(into=("first", "last"), convert=split)]


def _declare(price, texts, *bases, **keywords):
    namespace = {"__annotations__": {"price": price, **texts}, "__module__": __name__}
    namespace |= dict.fromkeys(texts, "")
    return type(bases[0] if bases else object)("Order", bases, namespace, **keywords)


def _decorated(decorator):
    return lambda price, **texts: decorator(_declare(price, texts))


def _derived(base, **keywords):
    return lambda price, **texts: _declare(price, texts, base, **keywords)


def _named_tuple(price, **texts):
    kind = NamedTuple("Order", [("price", price), *texts.items()])
    kind.__new__.__defaults__ = ("",) * len(texts)
    kind._field_defaults = dict.fromkeys(texts, "")
    return kind


def _typed_dictionary(price, **texts):
    optional = {name: NotRequired[kind] for name, kind in texts.items()}
    return TypedDict("Order", {"price": price, **optional})


ORDER_MAKERS = {
    "dataclass": _decorated(dataclasses.dataclass),
    "frozen slots": _decorated(partial(dataclasses.dataclass, slots=True, frozen=True)),
    "attrs": _decorated(attrs.frozen(cache_hash=True)),
    "struct": _derived(msgspec.Struct, frozen=True),
    "model": _derived(pydantic.BaseModel),
    "frozen model": _derived(pydantic.BaseModel, frozen=True),
    "pydantic dataclass": _decorated(pydantic.dataclasses.dataclass),
    "named tuple": _named_tuple,
    "typed dictionary": _typed_dictionary,
}
"""Each makes a class from the annotations of `price`, and of texts that are empty by default."""


def shop_of(kind, number=1, **keywords):
    """Return a release with the version `number`, whose field `value` has any annotation."""

    class Shop(StateMachine, **keywords):
        version = number
        value: kind | None = None

        @command
        def store(self, value: kind) -> None:
            self.value = value

        @command
        def remind(self) -> None:
            self.enqueue("remind", self.value)

    return Shop
