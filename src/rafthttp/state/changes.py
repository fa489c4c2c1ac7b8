"""`Changes`: the commands that were applied, as they come, for pages that update themselves."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from rafthttp.raft.errors import ConfigError
from rafthttp.state.encoding.methods import MAGIC, PLAIN, WALKED, decode_call
from rafthttp.state.replica.fsm import TypedFSM
from rafthttp.state.values.format1.shapes import decode_plain
from rafthttp.state.values.packing import unpack
from rafthttp.state.values.plain import as_plain
from rafthttp.state.values.reader import Reader


@dataclass(frozen=True, slots=True)
class Change:
    """A command that changed the state. It is the same on every member.

    Attributes:
        index: of its log entry. Pass it to `Node.changes` to go on from here.
        command: the name of the method; or None if earlier changes are not known. Then begin with
            the present state. Empty if the change only reports progress.
        arguments: of the method, by name, as plain values: a dataclass is a dictionary.
    """

    index: int
    command: str | None
    arguments: dict[str, Any] = field(default_factory=dict[str, Any])


class Changes:
    """Follows the commands of the application on this process's copy of the state.

    Args:
        fsm: this process's copies of the state machines.
        read_index: waits until they have every change answered before.
    """

    def __init__(self, fsm: TypedFSM[Any], read_index: Callable[[], Awaitable[Any]]) -> None:
        self._fsm = fsm
        self._read_index = read_index
        self._ends = 0

    def end(self) -> None:
        """Let all iterators end that were begun before."""
        self._ends += 1
        self._fsm.waiters.wake()

    def _change(self, index: int, entry: bytes) -> Change:
        name, raw = decode_call(memoryview(entry)[len(MAGIC) :])
        data = memoryview(raw)
        if (form := bytes(data[: len(PLAIN)])) not in (PLAIN, WALKED):
            return Change(index, name, decode_plain(data))
        values = unpack(data[len(PLAIN) :])
        if form == WALKED:
            table = self._fsm.rules.of[self._fsm.application._prefix].table
            Reader(table).values(values)
            values = {key: as_plain(table, value) for key, value in values.items()}
        return Change(index, name, values)

    async def after(
        self, index: int | None, progress: float | None = None
    ) -> AsyncGenerator[Change]:
        """Yield all changes behind a log index; see `Node.changes`."""
        if progress is not None and not progress > 0:
            raise ConfigError(f"progress is {progress}; it must be above 0")
        fsm, ends = self._fsm, self._ends
        await self._read_index()
        now = asyncio.get_running_loop().time
        due = None if progress is None else now() + progress
        while self._ends == ends:
            seen = fsm.waiters.changes
            history = fsm.history  # a snapshot replaces it
            if index is None or not history.continues_from(index):
                index = history.index
                yield Change(index, None)
                continue
            for applied in history.after(index):
                index = applied.log_index
                if applied.data:
                    yield self._change(index, applied.data)
                if self._ends != ends:
                    return
            if progress is not None and due is not None and now() >= due:
                await self._read_index()
                yield Change(index, "")
                due = now() + progress
            elif history.index == index and fsm.history is history:
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(due):
                        await fsm.waiters.wait(seen)
