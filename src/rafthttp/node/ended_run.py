"""`EndedRun`: lets the state of a test outlast the event loop of a request.

Outside a `with` block, Starlette's `TestClient` gives each request a loop of its own, and the node
ends with that loop. Its next start goes on from a snapshot, so that no command runs twice.
"""

from __future__ import annotations

import logging
from collections.abc import Generator
from contextlib import contextmanager
from typing import Final

from rafthttp.member.assembly import InMemory, MemberSetup
from rafthttp.raft.fsm import FSM
from rafthttp.raft.raft import Raft
from rafthttp.raft.runtime.snapshots.copying import SnapshotTarget, TransferProgress, persist

_log: Final = logging.getLogger("rafthttp.node")

_tests: Final[list[list[EndedRun]]] = []
"""For each block of `keeping_runs`, the runs to forget at its end."""


@contextmanager
def keeping_runs() -> Generator[None]:
    """Mark one test. Elsewhere, nothing tells a test's next request from the next test."""
    _tests.append([])
    try:
        yield
    finally:
        for run in _tests.pop():
            run.forget()


class EndedRun:
    """Remembers the latest run in memory that a request has started.

    Attributes:
        was_resumed: Whether the latest start has gone on with the state of such a run.
    """

    def __init__(self, fsm: FSM) -> None:
        self._fsm = fsm
        self._run: tuple[InMemory, Raft] | None = None
        self.was_resumed = False

    def remember(self, setup: MemberSetup, raft: Raft) -> None:
        """Note a run that no call of `stop` will end."""
        if _tests and isinstance(setup, InMemory):
            _tests[-1].append(self)
            self._run = (setup, raft)

    def forget(self) -> None:
        """Let the next start begin with an empty state."""
        self._run = None

    def take_setup(self) -> InMemory:
        """Return the setup for a start in memory. It has the state of the run, if there is one."""
        run = self._run
        self._run = None
        self.was_resumed = False
        if run is None:
            return InMemory()
        setup, raft = run
        try:
            self._take_snapshot(setup, raft)
        except Exception as error:  # noqa: BLE001 - the application's; its request still goes on
            _log.warning("%s cannot keep the state of the earlier request: %s", raft.id, error)
            return InMemory()
        self.was_resumed = True
        return setup

    def _take_snapshot(self, setup: InMemory, raft: Raft) -> None:
        assert setup.opened is not None, "the run has started"
        stores, _ = setup.opened
        assert stores.snapshots is not None, "the default stores have snapshots"
        latest = raft.get_configuration()
        index = raft.applied_index
        taken = stores.snapshots.list()
        if index > (taken[0].index if taken else 0):
            term = stores.log.term_at(index)
            target = SnapshotTarget(
                stores.snapshots, index, term, latest.configuration, latest.index
            )
            persist(target, self._fsm.snapshot(), TransferProgress(index))
