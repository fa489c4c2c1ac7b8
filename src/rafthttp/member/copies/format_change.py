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

from rafthttp.raft.errors import RaftError
from rafthttp.raft.fsm import CaptureLostError
from rafthttp.raft.raft import Raft
from rafthttp.state.replica.active_rules import encode_activation
from rafthttp.state.replica.forking import Forker
from rafthttp.state.replica.format1_rules import OldRules
from rafthttp.state.replica.fsm import TypedFSM
from rafthttp.state.replica.snapshots import Trial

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
        return self._fsm.digest + (OUTDATED if self._is_outdated() else self._mark)

    def activation(self) -> bytes | None:
        """Return the entry that activates this program in format 1, or None if nothing is new."""
        active, prefix = self._fsm.rules.active, self._fsm.application._prefix
        rules = self._fsm.rules.of[prefix]
        if not isinstance(rules, OldRules) or rules.program == active[prefix]:
            return None
        return encode_activation({**active, prefix: rules.program})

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
        """Check the state whenever that is due, and return once format 1 is no longer active."""
        fsm = self._fsm
        while fsm.rules.is_format_1:
            if self._mark:
                await self._check()
            await fsm.cluster_waiters.until(lambda: self._mark or not fsm.rules.is_format_1)
        self._mark = UNCHECKED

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
        take = partial(Trial, fsm.rules.of[fsm.application._prefix])
        tried = await self._raft._read_state(lambda: self._forker.capture(take, fsm.field_values()))

        def write(sink: BinaryIO) -> None:
            try:
                tried.persist(sink)
            finally:
                tried.release()

        with io.BytesIO() as sink:  # a cancellation closes it, which ends a forked process
            await asyncio.to_thread(write, sink)
