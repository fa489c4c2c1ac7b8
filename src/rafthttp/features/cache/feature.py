"""`CacheFeature`: carries out the operations of the cache in a process with a copy of the state."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

from rafthttp.features.cache import operations, report
from rafthttp.features.cache.evictions import EvictionWatch
from rafthttp.features.cache.operations import Change, Get
from rafthttp.features.cache.records import NAMESPACES_MAX, deadline_of
from rafthttp.features.cache.state import CacheState
from rafthttp.features.feature import Counts, Family, Feature, Features
from rafthttp.raft.errors import EntryTooLargeError
from rafthttp.raft.raft import Raft
from rafthttp.raft.support.supervisor import Supervisor
from rafthttp.state.log_clock import LogClock
from rafthttp.state.sessions.envelope import SessionRequest

_ANSWER_SIZE_BYTES_MAX: Final = 32 << 20


class CacheFeature(Feature):
    """Reads this process's copy, and sends changes to the leader. It returns encoded answers.

    Attributes:
        state: this process's copy of the cache.
        clock: of the cache.
        hits: how many keys the reads of this process have found, by namespace.
        misses: how many they have not found.
    """

    requests = (operations.UseCache,)
    counts_key = "reads"

    def __init__(self, features: Features) -> None:
        self._cluster = cluster = features.cluster
        self._fsm, self._calls = cluster.fsm, cluster.calls
        self.state: CacheState = cluster.state
        self.clock = LogClock(self.state, self._calls)
        self.hits = Counter[str]()
        self.misses = Counter[str]()

    def start(self, tasks: Supervisor, has_leader: Callable[[], bool], raft: Raft | None) -> None:
        """In a member, remove expired keys, and warn of evictions (`Feature.start`)."""
        if raft is not None:
            tasks.keep("removes expired keys", partial(self.clock.remove_expired, raft))
            self._evictions = EvictionWatch(self.state, raft)
            tasks.keep("warns of evictions", self._evictions.run, is_needed=False)

    def answer_stale(self, operation: Get | Change) -> bytes | None:
        """Answer a read at once, if possible. This process's clocks decide what has expired."""
        if not (isinstance(operation, Get) and self._cluster.has_version(operation.since)):
            return None
        now_ns = self.clock.estimate_ns()
        return self._answer(operation, now_ns, self._find(operation, now_ns))

    async def answer(
        self, operation: Get | Change, seconds: float, number: SessionRequest | None, client: str
    ) -> bytes:
        """Read linearizably, or apply a change once. A client gives its `number` in a session.

        Raises:
            RaftError: its `outcome` says whether a change may still be applied.
        """
        if not self._cluster.has_version(operation.since):
            await self._cluster.wait_for_version(operation.since, "the cache", seconds)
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
        self._count(get.namespace, len(found) - misses, misses)
        return operations.encode_result((now_ns, found))

    def _count(self, name: str, hits: int, misses: int) -> None:
        """Count reads. At the limit of names, one that the state lacks gives way to one it has."""
        if name not in self.hits and len(self.hits) >= NAMESPACES_MAX:
            spaces = self.state.namespaces
            if name not in spaces:
                return
            unused = next(other for other in self.hits if other not in spaces)
            del self.hits[unused], self.misses[unused]
        self.hits[name] += hits
        self.misses[name] += misses

    def counts(self) -> Counts:
        """Return the hits and misses by namespace, on any thread."""
        return {name: (hits, self.misses[name]) for name, hits in dict(self.hits).items()}

    def add_counts(self, counts: Counts) -> None:
        """Count the reads of a worker."""
        for name, (hits, misses) in counts.items():
            self._count(name, hits, misses)

    def summarize(self, unix_now: float, others: list[Counts]) -> tuple[object, str | None]:
        """Return the `CacheSummary`, with the reads of all members (`Feature.summarize`)."""
        figures = report.figures_of(self.state.namespaces, [self.counts(), *others])
        return report.summarize_cache(figures), "the cache" if figures else None

    def metrics(self) -> Iterable[Family]:
        """Return the figures of each namespace."""
        return report.cache_metrics(report.figures_of(self.state.namespaces, [self.counts()]))


FEATURE: Final = CacheFeature
