"""Describe why the role of a server changed, as a sentence for logs and errors.

This is the only place that puts a `Reason` into words.
"""

from __future__ import annotations

from typing import Final

from rafthttp.raft.core.ready import SoftState
from rafthttp.raft.core.reasons import Reason, RoleCause
from rafthttp.raft.types import ServerID, State

_WORDS: Final = {
    RoleCause.QUORUM_SILENT: "no reply from a quorum for {waited} ({silent})",
    RoleCause.DISK_SLOW: "a write to its disk has not ended for {waited}{successor}",
    RoleCause.DISK_FAILED: "its disk failed{successor}",
    RoleCause.HANDED_OVER: "leadership was transferred to {peer}",
    RoleCause.REMOVED: "it was removed from the cluster{successor}",
    RoleCause.DEMOTED: "it no longer has a vote{successor}",
    RoleCause.HIGHER_TERM: "{peer} is in the higher term {term}",
    RoleCause.OTHER_LEADER: "{peer} leads in term {term}",
    RoleCause.NOT_ELECTED: "it cannot be elected now",
    RoleCause.NO_LEADER: "{silence}",
    RoleCause.LEADER_GONE: "its leader {peer} closed its connections and cannot be dialled",
    RoleCause.TOLD_TO_CAMPAIGN: "its leader {peer} handed over",
    RoleCause.SHUTDOWN: "it was shut down",
}


def describe_role(server: ServerID, soft: SoftState) -> str:
    """Return the role of a server and the reason for it, as one sentence."""
    reason = soft.reason
    if reason is None:
        if soft.state is State.CANDIDATE:
            return f"{server} asks for votes in term {soft.term}"
        if soft.leader is None:
            return f"{server} knows no leader in term {soft.term}"
        return f"{server} follows {soft.leader} in term {soft.term}"
    if soft.state is State.LEADER:
        what = f"leads in term {soft.term}"
    elif soft.state is State.CANDIDATE:
        what = f"campaigns to lead after term {reason.term}"
    elif soft.state is State.SHUTDOWN:
        return f"{server} was shut down as {reason.role.value} in term {reason.term}"
    elif reason.role is State.LEADER:
        what = f"stepped down in term {reason.term}"
    else:
        what = f"ended its campaign in term {reason.term}"
    return f"{server} {what}: {describe_cause(reason, soft)}"


def describe_cause(reason: Reason, soft: SoftState) -> str:
    """Return why the role of a server changed."""
    text = _cause(reason, soft)
    if reason.paused_ns:
        text += f"; its event loop had just stood still for {duration(reason.paused_ns)}"
    return text


def duration(time_ns: int) -> str:
    """Format a time in milliseconds if it is below a second, otherwise in seconds."""
    return f"{time_ns / 1e6:.0f} ms" if time_ns < 1_000_000_000 else f"{time_ns / 1e9:.1f} s"


def _cause(reason: Reason, soft: SoftState) -> str:
    peer = reason.peer
    silent = [f"{voter} for {duration(time_ns)}" for voter, time_ns in reason.silent]
    if silent:
        silent[0] = silent[0].replace(" for ", " silent for ", 1)
    return _WORDS[reason.cause].format(
        peer=peer or "another server",
        silence="no leader was known"
        if peer is None
        else f"its leader {peer} was silent for {duration(reason.time_ns)}",
        successor="" if peer is None else f", and {peer} was asked to take over",
        silent=", ".join(silent),
        waited=duration(reason.time_ns),
        term=soft.term,
    )
