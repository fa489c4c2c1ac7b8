"""One command or query of a state machine: its arguments as bytes, and back.

A command is in the log as `MAGIC`, then msgpack `[name, {argument: value}]` with all arguments,
also those that the caller left out. So the copies do not depend on the defaults of their own
program.
"""

from __future__ import annotations

import copy
import inspect
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NoReturn, get_type_hints

import msgspec

from rafthttp.state.shapes import NO_DEFAULT, describe, describe_object
from rafthttp.state.values import ENCODER, check_type, make_decoder

MAGIC: Final = b"\xf7RHCAL\x01"
"""Begins each command of a `StateMachine` in the log; its last byte is the format's version."""

decode_call: Final = msgspec.msgpack.Decoder(tuple[str, msgspec.Raw]).decode
"""Decodes a command without its `MAGIC`: its name, and the arguments for `Method.decode`."""

NAME_AT: Final = len(MAGIC) + 1
HEAD_SIZES: Final = [NAME_AT + 1 + (byte & 0x1F) for byte in range(256)]
"""The size of `Method.head` if its name is short, by the byte with which the name begins."""

_ARRAY_OF_TWO: Final = b"\x92"
_IMMUTABLE: Final = (type(None), bool, int, float, str, bytes)


class Method:
    """One command or query.

    Args:
        owner: name of the class, for errors.
        prefix: begins the name in the log.
        function: the undecorated function.
        is_query: whether it only reads.

    Attributes:
        name: its name in the log.
        head: what each of its calls begins with in the log.
        decode: checks encoded arguments, and returns them as a struct.
        with_values: the function, with all arguments by position.
        result: decodes what the function returned.
        returns_float: whether the result is or has a float.
        shape: the types of the arguments, as an object that also has the result as `return`.

    Raises:
        TypeError: an argument or the result cannot be sent.
    """

    def __init__(
        self, owner: str, prefix: str, function: Callable[..., Any], *, is_query: bool
    ) -> None:
        self.name = prefix + function.__name__
        self.function = function
        self.is_query = is_query
        self._label = label = f"{owner}.{function.__name__}()"
        self._signature = inspect.signature(function)
        hints = get_type_hints(function, include_extras=True)
        fields: list[Any] = []
        self._names: list[str] = []
        self._defaults: dict[str, Any] = {}
        keywords: list[str] = []
        for parameter in list(self._signature.parameters.values())[1:]:
            name, kind = parameter.name, hints.get(parameter.name, Any)
            if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
                raise TypeError(f"{label} has {parameter}: name each argument instead")
            check_type(kind, f"the argument {name} of {label}")
            self._names.append(name)
            if parameter.kind is parameter.KEYWORD_ONLY:
                keywords.append(name)
            if parameter.default is parameter.empty:
                fields.append((name, kind))
            else:
                self._defaults[name] = parameter.default
                fields.append((name, kind, _default(parameter.default)))
        self._keywords = tuple(keywords)
        self._positional = tuple(self._names[: len(self._names) - len(keywords)])
        first = len(self._positional)
        base = msgspec.defstruct("Positional", fields[:first], forbid_unknown_fields=True)
        self._bind = msgspec.defstruct("Arguments", fields[first:], bases=(base,), kw_only=True)
        """Takes the same arguments as the function, and adds the defaults."""
        self.decode = make_decoder(self._bind).decode
        self.with_values: Callable[..., Any] = self._with_keywords if keywords else function
        returned = hints.get("return", Any)
        check_type(returned, f"the result of {label}")
        self.result = make_decoder(returned)
        described = [
            (name, hints.get(name, Any), self._defaults.get(name, NO_DEFAULT))
            for name in self._names
        ]
        self.returns_float = "'float'" in repr(describe(returned))
        self.shape = describe_object([*described, ("return", returned, NO_DEFAULT)])
        self.head = MAGIC + _ARRAY_OF_TWO + ENCODER.encode(self.name)

    def encode(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bytes:
        """Return a call of this method as it is written to the log.

        Raises:
            TypeError: the arguments do not fit the function.
        """
        try:
            encoded = ENCODER.encode(self._bind(*args, **kwargs))
            self.decode(encoded)
        except (TypeError, ValueError, OverflowError, RecursionError) as error:
            self._raise_for(args, kwargs, error)
        return self.head + encoded

    def encode_given(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bytes:
        """Return the name and the given arguments, to compare the call with a repetition.

        Defaults are left out: a later release may have more of them.
        """
        arguments = {**dict(zip(self._positional, args, strict=False)), **kwargs}
        return ENCODER.encode((self.name, sorted(arguments.items())))

    def _with_keywords(self, machine: object, *values: object) -> Any:
        first = len(self._positional)
        keywords = dict(zip(self._keywords, values[first:], strict=True))
        return self.function(machine, *values[:first], **keywords)

    def _raise_for(
        self, args: Sequence[Any], kwargs: Mapping[str, Any], error: Exception
    ) -> NoReturn:
        """Raise the same error as Python for a wrong call, or say which value does not fit."""
        try:
            self._signature.bind(None, *args, **kwargs)
        except TypeError as wrong_call:
            raise TypeError(f"{self._label}: {wrong_call}") from None
        raise TypeError(f"{self._label}: {error}") from error


def _default(value: Any) -> Any:
    """Return a default for a struct, which gets its own copy of a value that can change."""
    if isinstance(value, _IMMUTABLE):
        return value
    return msgspec.field(default_factory=lambda: copy.deepcopy(value))
