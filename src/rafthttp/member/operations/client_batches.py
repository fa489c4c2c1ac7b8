"""`ClientBatches`: carries out the ordinary calls of one turn of the event loop together.

A batch has the reads, or the writes, with the same timeout. It has one task, in which each feature
checks its versions and its clock for all calls. Its reads share a read index. Its writes share
their admission and their first attempt (`CommandBatch`), but each has its own entry and its own
number. A lone call is a batch of one.

A batch waits once. A call that needs another wait, or has failed, goes on alone in the task of its
stream, so it holds up no other and ends with its client.
"""

from __future__ import annotations

import asyncio
import contextvars
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, ClassVar, Final, NoReturn, TypeAlias

from rafthttp.features.feature import BatchTime, Feature
from rafthttp.http.incoming.calls import Caller
from rafthttp.http.messages import ForwardResponse
from rafthttp.member.forwarding.command_batch import Command, CommandBatch
from rafthttp.member.forwarding.format import encode_answer
from rafthttp.member.forwarding.requests import MemberRequests
from rafthttp.raft.errors import CommandError, ConfigError, RaftError
from rafthttp.raft.support.tasks import start_task
from rafthttp.state.calls import ReadIndex

_SECONDS_MIN: Final = 0.001
"""A read that goes on alone gets this long at least, because a timeout must be above 0."""


class BatchTimes(dict[Feature, BatchTime | None]):
    """What `Feature.check_batch` has returned in this step of a batch."""

    def __missing__(self, feature: Feature) -> BatchTime | None:
        self[feature] = feature.check_batch()
        return self[feature]


class BatchedCall(ABC):
    """A read or a write, in steps that never wait. An exception of a step is the call's answer."""

    __slots__ = ()

    is_of_feature: ClassVar[bool] = False

    @abstractmethod
    def carry_out(self, seconds: float) -> Awaitable[object]:
        """Take all steps alone, and wait wherever that is needed. Nothing may be in the log yet."""

    @abstractmethod
    def begin(self, times: BatchTimes) -> bool:
        """Prepare the other steps, or return False if the call may first have to wait."""

    @abstractmethod
    def encode(self) -> Command | None:
        """Return the command of a write, or None if it must first wait."""

    @abstractmethod
    def finish(self, applied: bytes) -> bytes | None:
        """Return the result of a write, given the answer to its entry, or None if it must wait."""

    @abstractmethod
    def finish_alone(self, applied: bytes, deadline: float) -> Awaitable[bytes]:
        """Do the same as `finish`, and wait if that is needed."""

    @abstractmethod
    def read_at_once(self) -> bytes | None:
        """Return the result of a read, or None if it needs a read index."""

    @abstractmethod
    def read_current(self, times: BatchTimes) -> bytes | None:
        """Return the result of a read after a read index, or None if it must wait again."""


_Calls: TypeAlias = list[tuple[BatchedCall, Caller]]


class ClientBatches:
    """The batches of one member. `get_requests` may raise `ShutdownError`."""

    def __init__(self, get_requests: Callable[[], MemberRequests], read_index: ReadIndex) -> None:
        self._get_requests = get_requests
        self._read_index = read_index
        self._clock = asyncio.get_running_loop().time
        self._context = contextvars.copy_context()
        """A batch must not run in the context of whichever call came first."""
        self._open: dict[tuple[bool, float], _Calls] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    def add(self, call: BatchedCall, caller: Caller, seconds: float, *, is_read: bool) -> None:
        """Add a call to the batch that begins in the next turn."""
        key = (is_read, round(seconds, 3))  # timers are no more exact than that
        calls = self._open.get(key)
        if calls is None:
            calls = []
            self._open[key] = calls
            task = self._context.run(start_task, self._run(key, seconds))
            self._tasks.add(task)
        calls.append((call, caller))

    async def close(self) -> None:
        """Wait until no batch is under way."""
        while self._tasks:
            await asyncio.wait(self._tasks)

    async def _run(self, key: tuple[bool, float], seconds: float) -> None:
        is_read, _ = key
        calls = self._open.pop(key)
        try:
            await (self._read(calls, seconds) if is_read else self._write(calls, seconds))
        finally:  # a callback would cost each batch another turn
            self._tasks.discard(asyncio.current_task())

    async def _write(self, calls: _Calls, seconds: float) -> None:
        try:
            batch = self._get_requests().begin_batch(seconds)
        except RaftError:  # each call says that the member does not run
            batch = None
        if batch is None:
            for call, caller in calls:
                _go_alone(call, caller, partial(call.carry_out, seconds))
            return
        added = _add_commands(batch, calls, seconds)
        if not added:
            return
        try:
            answers = await batch.send()
        except Exception as error:  # noqa: BLE001 - each stream reports it
            _fail_all(added, error)
            return
        for position, (call, caller) in enumerate(added):
            answer = answers[position]
            try:
                result = None if isinstance(answer, Exception) else call.finish(answer)
            except Exception as error:  # noqa: BLE001 - it is the answer
                _fail(call, caller, error)
                continue
            if result is None:
                _go_alone(call, caller, partial(_finish_alone, call, batch, position, answer))
            else:
                caller.answer(ForwardResponse(200, encode_answer(result)))

    async def _read(self, calls: _Calls, seconds: float) -> None:
        deadline = self._clock() + seconds
        waiting = _read_at_once(calls, seconds)
        if not waiting:
            return
        try:
            await self._read_index(timeout=seconds)
        except Exception as error:  # noqa: BLE001 - it is the answer
            _fail_all(waiting, error)
            return
        times = BatchTimes()
        for call, caller in waiting:
            try:
                result = call.read_current(times)
            except Exception as error:  # noqa: BLE001 - it is the answer
                _fail(call, caller, error)
                continue
            if result is None:
                seconds_left = max(deadline - self._clock(), _SECONDS_MIN)
                _go_alone(call, caller, partial(call.carry_out, seconds_left))
            else:
                caller.answer(ForwardResponse(200, encode_answer(result)))


async def respond(
    carry_out: Callable[[], Awaitable[object]], *, is_of_feature: bool
) -> ForwardResponse:
    """Return the response to a call that goes alone. Every failure of a batch ends here, too."""
    try:
        answer = await carry_out()
    except (RaftError, CommandError) as error:
        return ForwardResponse(200, encode_answer(error))
    except ConfigError as error:  # the request id is malformed, or not allowed
        if is_of_feature:
            raise  # 400 is definite, but the feature may have written an entry
        return ForwardResponse(400, str(error).encode())
    return ForwardResponse(200, encode_answer(answer))


def _add_commands(batch: CommandBatch, calls: _Calls, seconds: float) -> _Calls:
    """Return the writes whose commands the batch has taken, in its order. The others go alone."""
    times = BatchTimes()
    added: _Calls = []
    for call, caller in calls:
        try:
            command = call.encode() if call.begin(times) else None
            is_added = command is not None and batch.add(command)
        except Exception as error:  # noqa: BLE001 - it is the answer
            _fail(call, caller, error)
            continue
        if is_added:
            added.append((call, caller))
        else:
            _go_alone(call, caller, partial(call.carry_out, seconds))
    return added


def _read_at_once(calls: _Calls, seconds: float) -> _Calls:
    """Answer the reads that need no read index, and return those that share one."""
    times = BatchTimes()
    waiting: _Calls = []
    for call, caller in calls:
        try:
            has_begun = call.begin(times)
            result = call.read_at_once() if has_begun else None
        except Exception as error:  # noqa: BLE001 - it is the answer
            _fail(call, caller, error)
            continue
        if result is not None:
            caller.answer(ForwardResponse(200, encode_answer(result)))
        elif has_begun:
            waiting.append((call, caller))
        else:
            _go_alone(call, caller, partial(call.carry_out, seconds))
    return waiting


async def _finish_alone(
    call: BatchedCall, batch: CommandBatch, position: int, answer: Any
) -> bytes:
    """Go on after the first attempt of a write, which may be in the log."""
    if isinstance(answer, Exception):
        answer = await batch.repeat(position, answer)
    return await call.finish_alone(answer, batch.deadline)


def _go_alone(
    call: BatchedCall, caller: Caller, carry_out: Callable[[], Awaitable[object]]
) -> None:
    caller.answer_later(partial(respond, carry_out, is_of_feature=call.is_of_feature))


def _fail(call: BatchedCall, caller: Caller, error: Exception) -> None:
    _go_alone(call, caller, partial(_raise, error))


def _fail_all(calls: _Calls, error: Exception) -> None:
    for call, caller in calls:
        _fail(call, caller, error)


async def _raise(error: Exception) -> NoReturn:
    raise error
