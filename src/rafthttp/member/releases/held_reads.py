"""`HeldReads`: keeps a new program from reading the earlier shape, if its migration is imminent.

That is so on a single member, and when all members start anew. In a rolling deployment, the leader
says at its next round that reads go on.
"""

from __future__ import annotations

import asyncio
from typing import Any

from rafthttp.raft.errors import Outcome, TimedOutError
from rafthttp.raft.raft import Raft
from rafthttp.raft.types import State
from rafthttp.state.replica.active_rules import ActiveRules
from rafthttp.state.replica.fsm import TypedFSM


class HeldReads:
    """Decides whether reads of the application's state wait on one member."""

    def __init__(self, raft: Raft, fsm: TypedFSM[Any]) -> None:
        self._raft = raft
        self._fsm = fsm
        self._is_held = False
        self._served_rules: ActiveRules | None = None
        """Reads have gone on under these rules. A start or a restore brings others."""

    @property
    def has_served(self) -> bool:
        """Whether this program may have shown the present state, before its migration."""
        return self._served_rules is self._fsm.rules

    @property
    def are_held(self) -> bool:
        """Whether reads wait: the leader says so, or has not spoken yet."""
        return self._fsm.rules.needs_trial and (self._is_held or not self.has_served)

    def follow(self, *, is_held: bool) -> None:
        """Do what the leader has decided, which may be this member."""
        were_held = self.are_held
        self._is_held = is_held
        if not is_held:
            self._served_rules = self._fsm.rules
        if were_held and not is_held:
            self._fsm.cluster_waiters.wake()

    async def wait(self, seconds: float) -> None:
        """Return once a read may go on. On a sole member, it is the first use of the release.

        Raises:
            TimedOutError: definite.
        """
        fsm = self._fsm
        if not fsm.awaits_worker:  # otherwise it may come from a worker with the earlier code
            fsm.note_use()
        try:
            async with asyncio.timeout(seconds):
                await fsm.cluster_waiters.until(lambda: not self._must_wait())
        except TimeoutError:
            raise TimedOutError(
                f"the state is being migrated, and that has not ended within {seconds:.3g} s",
                outcome=Outcome.DEFINITE,
            ) from None

    def _must_wait(self) -> bool:
        raft = self._raft
        fsm = self._fsm
        is_undecided = raft.state is State.LEADER and fsm.awaits_round(raft.current_term)
        return self.are_held or (fsm.rules.needs_trial and is_undecided)
