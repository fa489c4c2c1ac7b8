"""`InboxFeature`: answers calls, trims the inbox on the leader, and reports."""

import asyncio
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from msgspec import msgpack

from harness.inbox.requests import Peek, Put, Take, UseInbox
from harness.inbox.state import INBOX_SINCE, TEXTS_MAX, InboxState
from rafthttp import RaftError
from rafthttp.features.feature import Counts, Family, Feature, Features
from rafthttp.raft import Raft
from rafthttp.raft.types import State
from rafthttp.state.sessions.envelope import SessionRequest
from rafthttp.support.supervisor import BackgroundTasks


class InboxFeature(Feature):
    """The inbox in a member or a worker."""

    requests = (UseInbox,)
    counts_key = "inbox_calls"

    def __init__(self, features: Features) -> None:
        self._cluster: Any = features.cluster
        self._calls = Counter[str]()

    def start(
        self, tasks: BackgroundTasks, has_leader: Callable[[], bool], raft: Raft | None
    ) -> None:
        """In a member, trim the inbox."""
        if raft is not None:
            tasks.keep("trims the inbox", partial(self._trim, raft))

    async def _trim(self, raft: Raft) -> None:
        while True:
            await self._cluster.wait_until(
                lambda state: len(state.texts) > TEXTS_MAX and raft.state is State.LEADER
            )
            with suppress(RaftError):
                await self._cluster.call_within(5.0, InboxState.trim_texts)

    async def answer(
        self, operation: Put | Take | Peek, seconds: float, number: SessionRequest | None, _: str
    ) -> bytes:
        """Read, write, or wait and write."""
        self._calls[type(operation).__name__] += 1
        call = self._cluster.calls.call
        if not self._cluster.has_version(INBOX_SINCE):
            await self._cluster.wait_for_version(INBOX_SINCE, UseInbox.subject, seconds)
        if isinstance(operation, Peek):
            await self._cluster.read_index(timeout=seconds)
            return self.answer_stale(operation)
        if isinstance(operation, Put):
            refusal = await call(InboxState.put_text, [operation.text], {}, seconds, number)
            return msgpack.encode(refusal)
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds / 2):
                await self._cluster.wait_until(lambda state: state.texts)
        # Also with an empty inbox: this may be a repetition, which must get its first answer.
        return msgpack.encode(await call(InboxState.take_text, [], {}, seconds / 2, number))

    def answer_stale(self, operation: Any) -> Any:
        """Return the texts of this copy."""
        return msgpack.encode(self._cluster.state.texts) if operation.is_query else None

    def counts(self) -> Counts:
        """Return the calls by their kind."""
        return {name: (count,) for name, count in dict(self._calls).items()}

    def add_counts(self, counts: Counts) -> None:
        """Count the calls of a worker."""
        self._calls.update({name: count for name, (count,) in counts.items()})

    def summarize(self, unix_now: float, others: list[Counts]) -> tuple[Any, str]:
        """Return the texts, and the calls of all members."""
        calls = sum(count for counts in (self.counts(), *others) for (count,) in counts.values())
        return {"listed": list(self._cluster.state.texts), "calls": calls}, "the inbox"

    def metrics(self) -> list[Family]:
        """Return the calls of this member and its workers."""
        return [Family("inbox_calls", "Calls.", self._calls.items(), ["kind"], is_counter=True)]


FEATURE = InboxFeature
