"""Arguments and fields that were renamed or added since the first release."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from rafthttp import Config, State
from rafthttp.deprecation import deprecated
from rafthttp.raft import LogPosition, LogWrite, RoleCause

_CONFIG_FIELDS: Final = """
    local_id heartbeat_timeout election_timeout commit_timeout leader_lease_timeout pre_vote
    early_campaign lease_reads snapshot_interval snapshot_threshold trailing_logs shutdown_on_remove
    no_snapshot_restore_on_start entry_size_bytes_max append_size_bytes_max append_entries_max
    inflight_appends_max pending_applies_max pending_bytes_max"""
"""In the order that they had."""


def config(init: Callable[..., None], self: Config, /, *args: Any, **kwargs: Any) -> None:
    """Construct a `Config` with `early_campaign`, or with its fields in the old order."""
    deprecated("Config(early_campaign=)", "write fast_failover=, and pass all settings by name")
    by_position = dict(zip(_CONFIG_FIELDS.split()[: len(args)], args, strict=True))
    fields = dict(**by_position, **kwargs)
    if "early_campaign" in fields:  # `dataclasses.replace` passes both names
        fields["fast_failover"] = fields.pop("early_campaign")
    init(self, **fields)


def early_campaign(self: Config) -> bool:
    """Return `Config.early_campaign`."""
    deprecated("Config.early_campaign", "write fast_failover")
    return self.fast_failover


def stable(self: LogWrite) -> Mapping[bytes, bytes | None]:
    """Return `LogWrite.stable`."""
    deprecated("LogWrite.stable", "write values")
    return self.values


def respond(today: Callable[..., None], self: object, /, released: LogPosition | None) -> None:
    """Do `ChangeRequest.respond`."""
    deprecated("respond(released=)", "write votes_from=")
    today(self, released)


def raft_state(init: Callable[..., None], self: object, /, state: State, term: int) -> None:
    """Construct a `RaftState` to compare with. Cause and reason are not compared."""
    deprecated("RaftState(state, term)", "pass cause and reason, too")
    init(self, state, term, RoleCause.NO_LEADER, "")


def failed_heartbeat(init: Callable[..., None], self: object, /, peer: str) -> None:
    """Construct a `FailedHeartbeatObservation` to compare with. The error is not compared."""
    deprecated("FailedHeartbeatObservation(peer)", "pass error, too")
    init(self, peer, "")


def recovered(
    init: Callable[..., None], self: object, /, index: int, term: int, replayed: int, size: int
) -> None:
    """Construct a `Recovered` without the id of its cluster."""
    deprecated("Recovered(index, term, replayed, size)", "pass cluster_id, too")
    init(self, index, term, replayed, size, "")
