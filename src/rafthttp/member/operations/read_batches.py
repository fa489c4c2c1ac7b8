"""`ReadBatches`: lets the ordinary reads of one turn of the event loop share a read index.

A batch has the reads with the same timeout, and one task. That ends when its last client goes.
"""

from __future__ import annotations

import asyncio
import contextvars
from functools import partial
from typing import Final

from rafthttp.http.incoming.calls import Caller
from rafthttp.member.operations.client_batches import (
    STEP_ERRORS,
    BatchedCall,
    BatchTimes,
    fail,
    go_alone,
    succeed,
)
from rafthttp.raft.support.tasks import start_task
from rafthttp.state.calls import ReadIndex

_SECONDS_MIN: Final = 0.001
"""A read that goes on alone gets this long at least, because a timeout must be above 0."""


class ReadBatches:
    """The reads of one member's clients."""

    def __init__(self, read_index: ReadIndex) -> None:
        self._read_index = read_index
        self._context = contextvars.copy_context()
        """A batch must not run in the context of whichever call came first."""
        self._latest: dict[float, _ReadBatch] = {}
        """By their timeout."""
        self._tasks: set[asyncio.Task[None]] = set()

    def add(self, call: BatchedCall, caller: Caller, seconds: float) -> None:
        """Answer a read at once if it needs no read index, or else add it to a batch."""
        key = round(seconds, 3)  # timers are no more exact than that
        batch = self._latest.get(key)
        if batch is not None and batch.has_begun:
            batch = None
        try:
            has_begun = call.begin(BatchTimes() if batch is None else batch.times)
            result = call.read_at_once() if has_begun else None
        except STEP_ERRORS as error:
            fail(call, caller, error)
            return
        if result is not None:
            succeed(caller, result)
        elif has_begun:
            (batch or self._open_batch(key, seconds)).add(call, caller)
        else:
            go_alone(call, caller, partial(call.carry_out, seconds))

    async def close(self) -> None:
        """Wait for the batches that are under way."""
        if self._tasks:
            await asyncio.wait(self._tasks)

    def _open_batch(self, key: float, seconds: float) -> _ReadBatch:
        batch = self._context.run(_ReadBatch, self._read_index, seconds)
        self._latest[key] = batch
        self._tasks.add(batch.task)
        batch.task.add_done_callback(partial(self._forget, key, batch))
        return batch

    def _forget(self, key: float, batch: _ReadBatch, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if self._latest.get(key) is batch:
            del self._latest[key]
        batch.send_rest_alone()


class _ReadBatch:
    """Reads that have all arrived before their read index is asked for."""

    def __init__(self, read_index: ReadIndex, seconds: float) -> None:
        self._clock = asyncio.get_running_loop().time
        self._deadline = self._clock() + seconds
        self._waiting: dict[Caller, BatchedCall] = {}
        self.has_begun = False
        self.times = BatchTimes()
        """For the reads that arrive. After the read index, each feature is asked again."""
        self.task = start_task(self._run(read_index, seconds))

    def add(self, call: BatchedCall, caller: Caller) -> None:
        self._waiting[caller] = call
        caller.on_gone = partial(self._drop, caller)

    def send_rest_alone(self) -> None:
        """Let the reads go on that the task has left, also if somebody has cancelled it."""
        for caller, call in self._take_waiting().items():
            seconds = max(self._deadline - self._clock(), _SECONDS_MIN)
            go_alone(call, caller, partial(call.carry_out, seconds))

    async def _run(self, read_index: ReadIndex, seconds: float) -> None:
        self.has_begun = True
        if not self._waiting:
            return
        try:
            await read_index(timeout=seconds)
        except Exception as error:  # noqa: BLE001 - it is the answer
            for caller, call in self._take_waiting().items():
                fail(call, caller, error)
        else:
            self._read_current()

    def _read_current(self) -> None:
        """Answer the reads that need no further wait."""
        times = BatchTimes()
        for caller, call in self._take_waiting().items():
            try:
                result = call.read_current(times)
            except STEP_ERRORS as error:
                fail(call, caller, error)
                continue
            if result is None:
                self._waiting[caller] = call
            else:
                succeed(caller, result)

    def _take_waiting(self) -> dict[Caller, BatchedCall]:
        waiting = self._waiting
        self._waiting = {}
        return waiting

    def _drop(self, caller: Caller) -> None:
        if self._waiting.pop(caller, None) is not None and self.has_begun and not self._waiting:
            self.task.cancel()
