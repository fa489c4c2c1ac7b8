"""End a pause that a restored backup has brought, such as the backup before a migration."""

from __future__ import annotations

import logging
from typing import Any, Final

from rafthttp.member.copies.reports import ANSWER_SECONDS
from rafthttp.raft.raft import Raft
from rafthttp.state.builtin.versions import Versions
from rafthttp.state.replica.fsm import TypedFSM
from rafthttp.state.sessions.envelope import plain

_log: Final = logging.getLogger("rafthttp.node")


async def end_restored_pause(raft: Raft, fsm: TypedFSM[Any]) -> None:
    """As the leader, end the pause if it began in the cluster that has written a backup.

    The log of a restored cluster begins at the time of the restore, in microseconds
    (`restore_backup`). No log reaches the time of its own pause by counting entries. If the clock
    of the restoring host was behind that time, the pause lasts until `rafthttp release resume`.

    A program that lacks the active rules stays paused until its activation, because it would take
    the earlier values for its own.

    Raises:
        RaftError: the pause may go on, and the next round tries again.
    """
    pause_index = fsm.cluster.pause_index
    is_restored = 0 < pause_index < fsm.cluster.paused_at_ns // 1000 <= raft.last_index
    if is_restored and not fsm.awaits_activation:
        _, entry = fsm.encode(Versions.end_pause, (pause_index,), {})
        await raft.apply(plain(entry), timeout=ANSWER_SECONDS)
        _log.info("%s: the restored backup was taken during a pause, which has ended", raft.id)
