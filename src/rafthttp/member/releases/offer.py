"""`Offer`: which program this member reports to the leader, and whether it is ready for it."""

from __future__ import annotations

import logging
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final

from rafthttp.features.cluster_state import ClusterState
from rafthttp.member.releases.hold import ReleaseHold
from rafthttp.raft.raft import Raft
from rafthttp.state.builtin.versions import FORMAT_1_SINCE
from rafthttp.state.replica.fsm import TypedFSM

if TYPE_CHECKING:
    from rafthttp.member.copies.format_change import FormatChange

_log: Final = logging.getLogger("rafthttp.node")

MIXED: Final = b"+"
"""This suffix follows the digest of a member whose workers may not all run its program."""


class Offer:
    """Prepares this member for the activation of its program, and reports how far it is."""

    def __init__(self, raft: Raft, fsm: TypedFSM[Any], hold: ReleaseHold) -> None:
        self._raft = raft
        self._fsm = fsm
        self._hold = hold

    @property
    def digest(self) -> bytes:
        """The digest of this member's program, with a suffix if it must not be activated yet.

        A leader of any release activates nothing while a digest has a suffix.
        """
        fsm = self._fsm
        digest = self.format_change.digest if fsm.rules.is_format_1 else fsm.digest
        if fsm.has_unlike_copies():
            digest = fsm.digest + MIXED
        return digest + self._hold.suffix()

    def repeat_check(self) -> None:
        """Check again that format 2 can keep the state, if the last check is outdated."""
        if self._fsm.rules.is_format_1:
            self.format_change.repeat_check()

    @cached_property
    def format_change(self) -> FormatChange:
        """The `FormatChange` of this member. Only a cluster in format 1 needs it."""
        from rafthttp.member.copies.format_change import FormatChange

        return FormatChange(self._raft, self._fsm)

    async def follow_upgrades(self) -> None:
        """Wait for each upgrade of the cluster's stored format, and then warn that it is final.

        While format 1 is active, this task checks that format 2 can keep the state. It never
        returns, because the restore of an old backup makes another upgrade necessary.
        """
        fsm = self._fsm
        while True:
            await fsm.cluster_waiters.until(lambda: fsm.earlier_version)
            upgraded_from = fsm.earlier_version
            while fsm.rules.earlier_version:
                if fsm.rules.is_format_1:
                    await self.format_change.run()
                await fsm.cluster_waiters.until(
                    lambda: fsm.rules.is_format_1 or not fsm.rules.earlier_version
                )
            fsm.earlier_version = 0
            version = f"version {ClusterState.version} of ClusterState"
            _log.warning(
                "%s: the cluster has changed to %s. No member can go back to an earlier release of"
                " raft-http that lacks this version. You need not do anything",
                self._raft.id,
                f"format 2 and {version}" if upgraded_from == FORMAT_1_SINCE else version,
            )
