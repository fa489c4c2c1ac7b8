"""`FormatChange`: what each member does before and after its cluster changes to format 2.

Before, it checks that format 2 can keep its state: otherwise no snapshot could be taken afterwards.
The check costs a snapshot. So a member that has passed repeats it only when the leader requests
that, just before the change.

After, it warns that it cannot go back, as it does for each new version of `ClusterState`.
"""

from __future__ import annotations

import asyncio
import io
import logging
import time
from functools import partial
from typing import Any, BinaryIO, Final

from rafthttp.raft.errors import RaftError
from rafthttp.raft.fsm import CaptureLostError
from rafthttp.raft.raft import Raft
from rafthttp.state.builtin.state import ClusterState
from rafthttp.state.replica.forking import Forker
from rafthttp.state.replica.fsm import TypedFSM
from rafthttp.state.replica.rules import Rules
from rafthttp.state.replica.snapshots import trial

_log = logging.getLogger("rafthttp.node")

UNCHECKED: Final = b"?"
UNFIT: Final = b"!"
OUTDATED: Final = b"~"
"""These follow the digest of a member that must not change to format 2."""

_PAUSE_SECONDS: Final = 0.05
_READ_SECONDS: Final = 1.0
_UNFIT_SECONDS: Final = 60.0
"""Until a state that cannot be kept is checked again."""
_VALID_SECONDS: Final = 60.0
"""Until a passed check is outdated, if the state has changed since."""


class FormatChange:
    """Prepares one member for format 2."""

    def __init__(self, raft: Raft, fsm: TypedFSM[Any]) -> None:
        self._raft = raft
        self._fsm = fsm
        self._forker = Forker()
        self._mark = UNCHECKED
        self._passed_at = 0.0
        self._passed_index = 0

    @property
    def digest(self) -> bytes:
        """The digest of this program, as the member offers it to the leader."""
        if not self._fsm.rules.is_format_1:
            return self._fsm.digest
        return self._fsm.digest + (OUTDATED if self._is_outdated() else self._mark)

    def repeat_check(self) -> None:
        """Let `run` check the state again, if the last check is outdated."""
        if self._is_outdated():
            self._mark = UNCHECKED
            self._fsm.cluster_waiters.wake()

    def _is_outdated(self) -> bool:
        return (
            not self._mark
            and self._fsm.changed_index != self._passed_index
            and time.monotonic() - self._passed_at > _VALID_SECONDS
        )

    async def run(self) -> None:
        """Do so whenever an earlier release is active, also after an old backup. Never return."""
        fsm = self._fsm
        while True:
            await fsm.cluster_waiters.until(lambda: fsm.earlier_version)
            earlier = fsm.earlier_version
            while fsm.rules.earlier_version:
                if self._needs_check():
                    await self._check()
                await fsm.cluster_waiters.until(
                    lambda: self._needs_check() or not fsm.rules.earlier_version
                )
            self._mark, fsm.earlier_version = UNCHECKED, 0
            version = f"version {ClusterState.version} of ClusterState"
            change = f"format 2 and {version}" if earlier == 1 else version
            _log.warning(
                "%s: the cluster has changed to %s. No member can go back to an earlier release of"
                " raft-http that lacks this version. You need not do anything",
                self._raft.id,
                change,
            )

    def _needs_check(self) -> bool:
        return bool(self._mark) and self._fsm.rules.is_format_1

    async def _check(self) -> None:
        fsm = self._fsm
        try:
            await self._raft.read_index(timeout=_READ_SECONDS)
        except RaftError:
            await asyncio.sleep(_PAUSE_SECONDS)
            return
        if not fsm.rules.is_format_1:
            return
        index = fsm.changed_index
        try:
            try:
                await self._try_format_2()
            except CaptureLostError:
                await self._try_format_2()
        except TypeError as error:
            self._mark = UNFIT
            _log.warning(
                "%s: the cluster stays with format 1, which does not keep all values exactly,"
                " because format 2 cannot keep %s. Correct that value with a command, or the"
                " annotation in a release",
                self._raft.id,
                error,
            )
            await asyncio.sleep(_UNFIT_SECONDS)
        else:
            self._mark, self._passed_index, self._passed_at = b"", index, time.monotonic()

    async def _try_format_2(self) -> None:
        """Raise `TypeError` if format 2 cannot keep the state."""
        fsm = self._fsm
        take = partial(_Trial, fsm.rules.of[fsm.application._prefix])
        tried = await self._raft._read_state(lambda: self._forker.capture(take, fsm.field_values()))

        def write(sink: BinaryIO) -> None:
            try:
                tried.persist(sink)
            finally:
                tried.release()

        with io.BytesIO() as sink:  # a cancellation closes it, which ends a forked process
            await asyncio.to_thread(write, sink)


class _Trial:
    """An `FSMSnapshot` in format 2 that writes nothing."""

    def __init__(self, rules: Rules) -> None:
        self._write = trial(rules)

    def persist(self, sink: BinaryIO) -> None:
        self._write()

    def release(self) -> None:
        del self._write
