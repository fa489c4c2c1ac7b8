"""Let the event loop run before a call of `Raft` raises an error.

A coroutine that raises before it awaits anything never suspends. A loop such as `while True: try:
await raft.apply(data) except NotLeaderError: continue` would then block the process for ever: the
event loop could not even receive the message that names the new leader.
"""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar, cast

from rafthttp.raft.errors import RaftError

_Method = TypeVar("_Method", bound=Callable[..., Coroutine[Any, Any, Any]])


def refusable(method: _Method) -> _Method:
    """Decorate a method of `Raft` so that the event loop runs before it raises a `RaftError`.

    The decorator costs one coroutine a call. `Raft.apply` is called most and therefore does the
    same without it.
    """

    @functools.wraps(method)
    async def call(*args: Any, **kwargs: Any) -> Any:
        try:
            return await method(*args, **kwargs)
        except RaftError:
            await asyncio.sleep(0)
            raise

    return cast("_Method", call)
