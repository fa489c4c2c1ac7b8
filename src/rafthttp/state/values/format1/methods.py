"""The arguments and the answer of one command in format 1.

A call is msgpack `[name, {argument: value}]`. A result is `[0, result]`. An exception is `[1,
"module:Class", [argument, ...], {attribute: value}]`, or `[1, "", [text], {}]` if it cannot be sent
as itself.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any, Final, cast

import msgspec
from msgspec.structs import asdict

from rafthttp.raft.errors import describe_error
from rafthttp.state.values.format1.shapes import NO_DEFAULT, describe, describe_object
from rafthttp.state.values.format1.unusual_values import UNFIT, decode_unusual
from rafthttp.state.values.format1.values import ENCODER, check_type, make_decoder

RESULT: Final = b"\x92\x00"
"""Begins an answer that is no exception."""

_decode_names: Final = msgspec.msgpack.Decoder(dict[str, msgspec.Raw]).decode
_IMMUTABLE: Final = (type(None), bool, int, float, str, bytes)


class OldMethod:
    """One command or query.

    Args:
        arguments: the annotation and the default (`NO_DEFAULT`) of each. Those with a default that
            this format cannot describe are left out: they are newer than all who read it.
        returned: the annotation of the result.

    Attributes:
        names: of the arguments that this format has.
        shape: the types of the arguments, as an object that also has the result as `return`.

    Raises:
        TypeError: this format cannot describe the method.
    """

    def __init__(self, arguments: Mapping[str, tuple[Any, Any]], returned: Any) -> None:
        described: list[tuple[str, Any, Any]] = []
        for name, (kind, default) in arguments.items():
            if can_describe(kind, default):
                described.append((name, kind, default))
            elif default is NO_DEFAULT:
                raise TypeError(f"format 1 has no form for the argument {name}")
        check_type(returned, "the result")
        self.names = frozenset(name for name, _, _ in described)
        self._struct = msgspec.defstruct(
            "Arguments",
            [(name, kind, _default(default)) for name, kind, default in described],
            kw_only=True,
            forbid_unknown_fields=True,
        )
        self._decode = make_decoder(self._struct).decode
        self._result = make_decoder(returned)
        self._returns_float = "'float'" in repr(describe(returned))
        self.shape = describe_object([*described, ("return", returned, NO_DEFAULT)])

    def encode(self, arguments: Mapping[str, Any]) -> bytes:
        """Return the arguments as they are in the log."""
        return ENCODER.encode(self._struct(**arguments))

    def decode(self, data: bytes | msgspec.Raw) -> dict[str, Any]:
        """Validate arguments, and return them. The application's validators may raise anything."""
        return asdict(self._decode(data))

    def decode_committed(self, data: bytes) -> dict[str, Any]:
        """Return arguments that were valid when they were sent, and may no longer be."""
        with suppress(Exception):
            return self.decode(data)
        if unknown := _decode_names(data).keys() - self.names:
            raise TypeError(f"this program lacks the argument {min(unknown)}")
        return asdict(decode_unusual(data, self._struct))

    def encode_result(self, result: object) -> bytes:
        """Encode what the method returned. If that fails, the caller gets a `CommandError`."""
        try:
            encoded = ENCODER.encode(result)
            if result is not None and self._returns_float:  # 5 and 5.0 differ as bytes
                encoded = ENCODER.encode(self._result.decode(encoded))
            return RESULT + encoded
        except Exception as error:  # noqa: BLE001 - the application's, too: models have methods
            return encode_text(unsendable(result, error))

    def decode_result(self, answer: bytes) -> Any:
        """Return the result in an answer that begins with `RESULT`, or raise one of `UNFIT`."""
        return self._result.decode(answer[len(RESULT) :])


def can_describe(kind: Any, default: Any) -> bool:
    """Return whether this format has a form for a type and its default."""
    try:
        check_type(kind, "")
        describe_object([("", kind, default)])
    except Exception:  # noqa: BLE001 - also of a default factory
        return False
    return True


def unsendable(result: object, error: BaseException) -> str:
    """Return the text for the caller of a command whose result cannot be sent."""
    return (
        f"the command was applied, but its result of type {type(result).__name__} cannot be sent:"
        f" {describe_error(error)}"
    )


def encode_error(error: Exception) -> bytes:
    """Encode what a command raised."""
    kind = type(error)
    attributes = vars(error)
    if _is_plain(error.args) and _is_plain(attributes):
        try:
            name = f"{kind.__module__}:{kind.__qualname__}"
            return ENCODER.encode((1, name, error.args, attributes))
        except UNFIT:
            pass  # a number of more than 64 bits, a surrogate, or a subclass of a plain type
    return encode_text(describe_error(error))


def encode_text(text: str) -> bytes:
    """Encode a `CommandError`."""
    return ENCODER.encode((1, "", (text.encode("utf-8", "backslashreplace").decode(),), {}))


decode_error: Final[Callable[[bytes], tuple[int, str, tuple[Any, ...], dict[str, Any]]]] = (
    msgspec.msgpack.Decoder(tuple[int, str, tuple[Any, ...], dict[str, Any]]).decode
)


def _is_plain(value: object, depth: int = 8) -> bool:
    """Return whether a value is the same after it was encoded and decoded without its type."""
    if value is None or isinstance(value, bool | int | float | str | bytes):
        return True
    if not depth or not isinstance(value, dict | list | tuple):
        return False
    items: Iterable[Any] = cast("Iterable[Any]", value)
    if isinstance(value, dict):
        if not all(isinstance(key, str) for key in items):
            return False
        items = cast("dict[str, Any]", value).values()
    return all(_is_plain(item, depth - 1) for item in items)


def _default(value: Any) -> Any:
    """Return a default for a struct, which gets its own copy of a value that can change."""
    if value is NO_DEFAULT or isinstance(value, _IMMUTABLE):
        return value
    return msgspec.field(default_factory=lambda: copy.deepcopy(value))
