"""Make sure that each result of `FSM.snapshot` is released once, on the thread that took it.

A snapshot may hold a transaction of the application's database, which keeps old pages for as long
as it is open, and which some databases tie to one thread.
"""

from __future__ import annotations

from typing import BinaryIO

from rafthttp.raft.fsm import FSM, FSMSnapshot
from rafthttp.raft.runtime.worker import Worker


class Capture:
    """An `FSMSnapshot` that is released at the end of a worker's thread, unless it was before.

    So it is released although its caller is cancelled, or the server stops, before `persist`.
    """

    def __init__(self, fsm: FSM, worker: Worker) -> None:
        self._fsm = fsm
        self._snapshot: FSMSnapshot | None = None
        worker.at_end(self.release)

    def take(self) -> FSMSnapshot:
        """Call `FSM.snapshot`, on the worker's thread."""
        self._snapshot = self._fsm.snapshot()
        return self

    def persist(self, sink: BinaryIO) -> None:
        """Write the state (`FSMSnapshot.persist`)."""
        assert self._snapshot is not None, "it was taken, and not released"
        self._snapshot.persist(sink)

    def release(self) -> None:
        """Release the application's snapshot (`FSMSnapshot.release`). Idempotent."""
        snapshot = self._snapshot
        self._snapshot = None
        if snapshot is not None:
            snapshot.release()
