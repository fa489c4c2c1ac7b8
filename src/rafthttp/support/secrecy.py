"""Keep secrets out of error reports that show each frame's variables, as Sentry and Django do.

Code that keeps a secret or passes it on uses `Secret`. Code that takes it as a plain argument, cuts
it into pieces, or hands it to another library has the decorator `hides_variables`.
"""

from __future__ import annotations

import gc
import os
import sys
import traceback
from collections.abc import Callable, MutableMapping
from contextlib import suppress
from functools import wraps
from inspect import iscoroutinefunction
from types import FrameType
from typing import Any, Final, Self, TypeVar, cast

_Function = TypeVar("_Function", bound=Callable[..., Any])

_HIDDEN: Final = "<hidden>"


class Secret(str):
    """A text whose `repr` does not show it. `str`, formatting and slices give plain texts.

    Do not use it as the key of a dict, because Sentry shows keys with `str`.
    """

    __slots__ = ()

    def __new__(cls, text: str) -> Self:
        """Copy the characters. For a member of an enumeration, `str` would take its name."""
        return super().__new__(cls, str.__str__(text))

    def __repr__(self) -> str:
        return _HIDDEN


class SecretBytes(bytes):
    """The same as `Secret`, for bytes."""

    __slots__ = ()

    def __repr__(self) -> str:
        return _HIDDEN


def copy_environment() -> dict[str, str]:
    """Return the environment variables, each of which may be a secret of the application."""
    return {name: Secret(value) for name, value in os.environ.items()}


def hide_headers(scope: MutableMapping[str, Any]) -> None:
    """Turn the values of an ASGI request's headers into `SecretBytes`. Any may be a token."""
    _convert_headers(scope, bytes, SecretBytes)


def reveal_headers(scope: MutableMapping[str, Any]) -> None:
    """Undo `hide_headers` for outer middleware, whose encoders may refuse a subclass of bytes."""
    _convert_headers(scope, SecretBytes, bytes)


def _convert_headers(scope: MutableMapping[str, Any], old: type[bytes], new: type[bytes]) -> None:
    headers = scope.get("headers") or ()
    with suppress(TypeError, ValueError):  # a malformed scope must not replace the request's error
        converted = [(name, new(value) if type(value) is old else value) for name, value in headers]
        if isinstance(headers, list):
            headers[:] = converted  # the web server and copies of the scope share this list
        elif converted:
            scope["headers"] = converted


def hides_variables(function: _Function) -> _Function:
    """Let a function's errors keep their lines, but no variables of it or of what it calls."""

    def call(*args: Any, **kwargs: Any) -> Any:
        callers_error = sys.exception()
        try:
            return function(*args, **kwargs)
        except BaseException as error:
            del args, kwargs
            _clear_variables(error, callers_error)
            raise

    async def call_and_wait(*args: Any, **kwargs: Any) -> Any:
        callers_error = sys.exception()
        try:
            return await function(*args, **kwargs)
        except BaseException as error:
            del args, kwargs
            _clear_variables(error, callers_error)
            raise

    wrapper = call_and_wait if iscoroutinefunction(function) else call
    return cast("_Function", wraps(function)(wrapper))


def _clear_variables(raised: BaseException, callers_error: BaseException | None) -> None:
    """Clear the frames of an error and of its causes, up to the error that the caller handles."""
    seen_ids = {id(callers_error)}
    pending: list[BaseException | None] = [raised]
    while pending:
        error = pending.pop()
        if error is None or id(error) in seen_ids:
            continue
        seen_ids.add(id(error))
        for frame, _ in traceback.walk_tb(error.__traceback__):
            _clear_if_finished(frame)
        pending += (error.__cause__, error.__context__)
        if isinstance(error, BaseExceptionGroup):
            pending += error.exceptions


def _clear_if_finished(frame: FrameType) -> None:
    """Clear a frame unless it runs or waits, as in another task that has caught the same error."""
    # Before Python 3.13, `clear` closes a waiting coroutine. There, only a finished frame is
    # tracked by the garbage collector.
    if sys.version_info >= (3, 13) or gc.is_tracked(frame):
        with suppress(RuntimeError):
            frame.clear()
