"""The values that commands, results and fields may have, and how they become bytes.

The format is msgpack. All types that msgspec knows can be used: the built-in ones, dates, enums,
dataclasses, typed dictionaries and named tuples; and models of pydantic.
"""

from __future__ import annotations

import typing
from collections.abc import Iterable, Iterator
from typing import Any, Final, cast

import msgspec
import msgspec.inspect

from rafthttp.state.values.records import is_model

_ALLOWED: Final = (
    "use str, bytes, int, float, bool, None, list, dict, tuple, dates, enums, dataclasses or"
    " models of pydantic"
)


def encode_model(value: Any) -> object:
    """Return a model as plain values. Raise `TypeError` for any other value."""
    if is_model(type(value)):
        return value.model_dump(mode="json", by_alias=True, round_trip=True)
    raise TypeError(f"a value of type {type(value).__name__} cannot be sent: {_ALLOWED}")


def decode_model(kind: Any, value: object) -> object:
    """Return the model that `encode_model` was called with."""
    return kind.model_validate(value)


ENCODER: Final = msgspec.msgpack.Encoder(enc_hook=encode_model)


def make_decoder(kind: Any) -> msgspec.msgpack.Decoder[Any]:
    """Return a decoder that accepts only values of the type `kind`."""
    return msgspec.msgpack.Decoder(kind, dec_hook=decode_model)


def check_type(kind: Any, where: str) -> None:
    """Check that all copies of a state can have the same values of a type.

    Args:
        kind: the type, as annotated.
        where: what has this type, for the error.

    Raises:
        TypeError: the type cannot be sent, or it contains sets. Their order differs from process to
            process, and so would the copies.
    """
    try:
        info = msgspec.inspect.type_info(kind)
        make_decoder(kind)
    except TypeError as error:
        raise TypeError(f"{where}: {error}") from None
    for part in _with_parts(info, set()):
        if isinstance(part, msgspec.inspect.SetType | msgspec.inspect.FrozenSetType):
            raise _set_error(where)
        if isinstance(part, msgspec.inspect.CustomType):
            if not is_model(part.cls):
                raise TypeError(
                    f"{where} is a {part.cls.__name__}, which cannot be sent: {_ALLOWED}"
                )
            _check_model(part.cls, where, set())


def _set_error(where: str) -> TypeError:
    return TypeError(
        f"{where} is or has a set. The order of a set differs from process to process, so the"
        " copies of the state would differ: use dict[..., None] or a sorted list"
    )


def _with_parts(info: msgspec.inspect.Type, seen: set[int]) -> Iterator[msgspec.inspect.Type]:
    """Yield a type and all types inside it. A type may contain itself."""
    if id(info) in seen:
        return
    seen.add(id(info))
    yield info
    for name in info.__struct_fields__:
        value: Any = getattr(info, name)
        for part in cast("Iterable[Any]", value if isinstance(value, tuple) else (value,)):
            inner: Any = part.type if isinstance(part, msgspec.inspect.Field) else part
            if isinstance(inner, msgspec.inspect.Type):
                yield from _with_parts(inner, seen)


def _check_model(kind: Any, where: str, seen: set[Any]) -> None:
    """Look for sets in the annotations of a pydantic model, which msgspec does not know."""
    if typing.get_origin(kind) in (set, frozenset) or kind is set or kind is frozenset:
        raise _set_error(where)
    for part in typing.get_args(kind):
        _check_model(part, where, seen)
    if is_model(kind) and kind not in seen:
        seen.add(kind)
        for field in kind.model_fields.values():
            _check_model(field.annotation, where, seen)
