"""`FormatChange`: what each member does before and after its cluster changes to format 2.

Before, it checks that format 2 can keep its state: otherwise no snapshot could be taken afterwards.
After, it takes a snapshot, so that no later release has to read format 1 for it.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from functools import partial
from typing import Any, Final

from rafthttp.raft.errors import RaftError
from rafthttp.raft.raft import Raft
from rafthttp.state.snapshots import trial
from rafthttp.state.typed_fsm import TypedFSM

_log = logging.getLogger("rafthttp.node")

UNCHECKED: Final = b"?"
UNFIT: Final = b"!"
"""These follow the digest of a member that must not change to format 2."""

_PAUSE_SECONDS: Final = 0.05
_READ_SECONDS: Final = 1.0
_UNFIT_SECONDS: Final = 60.0
"""Until a state that cannot be kept is checked again. Commands wait meanwhile."""


class FormatChange:
    """Prepares one member for format 2."""

    def __init__(self, raft: Raft, fsm: TypedFSM[Any]) -> None:
        self._raft = raft
        self._fsm = fsm
        self._mark = UNCHECKED

    @property
    def digest(self) -> bytes:
        """The digest of this program, as the member offers it to the leader."""
        return self._fsm.digest + self._mark if self._fsm.rules.is_format_1 else self._fsm.digest

    async def run(self) -> None:
        """Do so whenever format 1 is active, also after an old backup, until this is cancelled."""
        fsm = self._fsm
        while True:
            await fsm.cluster_waiters.until(lambda: fsm.needs_format_1)
            while fsm.rules.is_format_1 and self._mark:
                await self._check()
            await fsm.cluster_waiters.until(lambda: not fsm.rules.is_format_1)
            self._mark, fsm.needs_format_1 = UNCHECKED, False
            with suppress(RaftError):  # it has no snapshot store, or has logged the error
                await self._raft.snapshot()

    async def _check(self) -> None:
        fsm = self._fsm
        try:
            await self._raft.read_index(timeout=_READ_SECONDS)
        except RaftError:
            await asyncio.sleep(_PAUSE_SECONDS)
            return
        if not fsm.rules.is_format_1:
            return
        try:
            rules = fsm.rules.of[fsm.application._prefix]
            await asyncio.to_thread(await self._raft._read_state(partial(trial, rules)))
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
            self._mark = b""
