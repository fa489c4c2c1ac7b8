"""`MemberCache`: carries out the operations of the cache in a process with a copy of the state."""

from __future__ import annotations

from collections import Counter
from typing import Any, Final

from rafthttp.raft.errors import EntryTooLargeError, VersionError
from rafthttp.state.builtin.cache import operations
from rafthttp.state.builtin.cache.operations import Change, Get
from rafthttp.state.builtin.cache.records import NAMESPACES_MAX, deadline_of
from rafthttp.state.builtin.cache.state import CacheState
from rafthttp.state.calls import Calls
from rafthttp.state.log_clock import LogClock
from rafthttp.state.replica.fsm import TypedFSM
from rafthttp.state.sessions.envelope import SessionRequest

_ANSWER_SIZE_BYTES_MAX: Final = 32 << 20


class MemberCache:
    """Reads this process's copy, and sends changes to the leader. It returns encoded answers.

    Args:
        fsm: this process's copies of the state machines.
        calls: sends commands to the leader.

    Attributes:
        state: this process's copy of the cache.
        clock: of the cache.
        hits: how many keys the reads of this process have found, by namespace.
        misses: how many they have not found.
    """

    def __init__(self, fsm: TypedFSM[Any], calls: Calls) -> None:
        self._fsm = fsm
        self._calls = calls
        self.state: CacheState = fsm.cluster
        self.clock = LogClock(fsm.cluster, calls)
        self.hits = Counter[str]()
        self.misses = Counter[str]()

    def answer_stale(self, operation: Get | Change) -> bytes | None:
        """Answer a read at once, if possible. This process's clocks decide what has expired."""
        if not (isinstance(operation, Get) and self._is_active(operation)):
            return None
        now_ns = self.clock.estimate_ns()
        return self._answer(operation, now_ns, self._find(operation, now_ns))

    async def answer(
        self, operation: Get | Change, seconds: float, number: SessionRequest | None = None
    ) -> bytes:
        """Read linearizably, or apply a change once. A client gives its `number` in a session.

        Raises:
            RaftError: its `outcome` says whether a change may still be applied.
        """
        if not self._is_active(operation):
            await self._wait_active(operation, seconds)
        if isinstance(operation, Get):
            return await self._read(operation, seconds)
        args = self.clock.least_ns(), operations.encode(operation)
        method, entry = self._fsm.encode(CacheState.change_cache, args, {})
        applied = await self._calls.replicate(entry, seconds, number, None)
        answer: bytes = self._fsm.result(method, applied)
        return answer

    async def _read(self, get: Get, seconds: float) -> bytes:
        await self._calls.read_index(timeout=seconds)
        now_ns, clock_ns = self.clock.estimate_ns(), self.state.clock_ns
        found = self._find(get, clock_ns)
        if any(record is not None and deadline_of(record) <= now_ns for record in found):
            await self.clock.catch_up(seconds)
            now_ns = self.state.clock_ns
            found = self._find(get, now_ns)
        return self._answer(get, now_ns, found)

    def _find(self, get: Get, now_ns: int) -> list[bytes | None]:
        space = self.state.namespaces.get(get.namespace)
        return [None if space is None else space.find(key, now_ns) for key in get.keys]

    def _answer(self, get: Get, now_ns: int, found: list[bytes | None]) -> bytes:
        size = sum(map(len, filter(None, found)))
        if size > _ANSWER_SIZE_BYTES_MAX:
            raise EntryTooLargeError(
                f"the values of these keys have {size} bytes, and one call of the cache returns at"
                f" most {_ANSWER_SIZE_BYTES_MAX}. Ask for fewer keys at a time"
            )
        misses = found.count(None)
        self.count(get.namespace, len(found) - misses, misses)
        return operations.encode_result((now_ns, found))

    def count(self, name: str, hits: int, misses: int) -> None:
        """Count reads. At the limit of names, one that the state lacks gives way to one it has."""
        if name not in self.hits and len(self.hits) >= NAMESPACES_MAX:
            spaces = self.state.namespaces
            if name not in spaces:
                return
            unused = next(other for other in self.hits if other not in spaces)
            del self.hits[unused], self.misses[unused]
        self.hits[name] += hits
        self.misses[name] += misses

    def reads(self) -> dict[str, tuple[int, int]]:
        """Return the hits and misses by namespace, on any thread."""
        return {name: (hits, self.misses[name]) for name, hits in dict(self.hits).items()}

    def _is_active(self, operation: Get | Change) -> bool:
        """Return whether this copy shows that every member knows an operation."""
        return bool(self._fsm.rules.active) and self.state._active_version >= operation.since

    async def _wait_active(self, operation: Get | Change, seconds: float) -> None:
        if not self._fsm.cluster.schemas:
            await self._calls.wait_active(seconds)
        await self._calls.read_index(timeout=seconds)
        if not self._is_active(operation):
            raise VersionError(
                "this call of the cache is new, and not all members know it yet. Nothing was done."
                " It can be used soon after the last member was started with this release of"
                " raft-http"
            )
