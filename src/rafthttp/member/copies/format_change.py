"""`FormatChange`: each member checks that format 2 can keep its state, before the cluster uses it.

Otherwise no snapshot could be taken afterwards. The check costs a snapshot. So a member that has
passed repeats it only when the leader requests that, just before the change.
"""

from __future__ import annotations

import asyncio
import io
import logging
import time
from functools import partial
from typing import Any, BinaryIO, Final

from rafthttp.member.copies.reports import OUTDATED, UNCHECKED, UNFIT
from rafthttp.raft.errors import RaftError
from rafthttp.raft.fsm import CaptureLostError
from rafthttp.raft.raft import Raft
from rafthttp.state.replica.active_rules import encode_activation
from rafthttp.state.replica.forking import Forker
from rafthttp.state.replica.format1_rules import OldRules
from rafthttp.state.replica.fsm import TypedFSM
from rafthttp.state.replica.snapshots import TrialSnapshot

_log = logging.getLogger("rafthttp.node")

_PASSED: Final = b""
"""The digest of a member that has passed the check has no suffix."""

_PAUSE_SECONDS: Final = 0.05
"""A member that could not catch up with the leader retries after this time."""
_READ_SECONDS: Final = 1.0
"""Before a check, a member waits this long to catch up with the leader."""
_UNFIT_SECONDS: Final = 60.0
"""A state that format 2 cannot keep is checked again after this time."""
_VALID_SECONDS: Final = 60.0
"""A passed check is outdated after this time, if the state has changed since."""


class FormatChange:
    """Prepares one member for format 2."""

    def __init__(self, raft: Raft, fsm: TypedFSM[Any]) -> None:
        self._raft = raft
        self._fsm = fsm
        self._forker = Forker()
        self._suffix = UNCHECKED
        """This follows the program's digest, and tells the leader the outcome of the check."""
        self._passed_at = 0.0
        """The state last passed the check for format 2 at this monotonic time."""
        self._passed_index = 0
        """The last change of the state before that check has this log index."""

    @property
    def digest(self) -> bytes:
        """The digest of this program, as the member offers it to the leader."""
        return self._fsm.digest + (OUTDATED if self._is_outdated() else self._suffix)

    def activation(self) -> bytes | None:
        """Return the entry that activates this program in format 1, or None if nothing is new."""
        active = self._fsm.rules.active
        prefix = self._fsm.application._prefix
        rules = self._fsm.rules.of[prefix]
        if not isinstance(rules, OldRules) or rules.program == active[prefix]:
            return None
        return encode_activation({**active, prefix: rules.program})

    def repeat_check(self) -> None:
        """Let `run` check the state again, if the last check is outdated."""
        if self._is_outdated():
            self._suffix = UNCHECKED
            self._fsm.cluster_waiters.wake()

    def _is_outdated(self) -> bool:
        """Return whether the check was passed long ago, and the state has changed since."""
        return (
            self._suffix == _PASSED
            and self._fsm.changed_index != self._passed_index
            and time.monotonic() - self._passed_at > _VALID_SECONDS
        )

    async def run(self) -> None:
        """Check the state whenever that is due, and return once format 1 is no longer active."""
        fsm = self._fsm
        while fsm.rules.is_format_1:
            if self._suffix != _PASSED:
                await self._check_state()
            await fsm.cluster_waiters.until(
                lambda: self._suffix != _PASSED or not fsm.rules.is_format_1
            )
        self._suffix = UNCHECKED

    async def _check_state(self) -> None:
        """Catch up with the leader, and record whether format 2 can keep the state."""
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
            self._suffix = UNFIT
            _log.warning(
                "%s: the cluster stays with format 1, which does not keep all values exactly,"
                " because format 2 cannot keep %s. Correct that value with a command, or the"
                " annotation in a release",
                self._raft.id,
                error,
            )
            await asyncio.sleep(_UNFIT_SECONDS)
        else:
            self._suffix = _PASSED
            self._passed_index = index
            self._passed_at = time.monotonic()

    async def _try_format_2(self) -> None:
        """Raise `TypeError` if format 2 cannot keep the state.

        This writes a trial snapshot and discards it. After `CaptureLostError`, try once more.
        """
        fsm = self._fsm
        make_trial = partial(TrialSnapshot, fsm.rules.of[fsm.application._prefix])
        trial = await self._raft._read_state(
            lambda: self._forker.capture(make_trial, fsm.field_values())
        )

        def write(sink: BinaryIO) -> None:
            try:
                trial.persist(sink)
            finally:
                trial.release()

        with io.BytesIO() as sink:  # a cancellation closes it, which ends a forked process
            await asyncio.to_thread(write, sink)
