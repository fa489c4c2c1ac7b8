"""The records that describe a backup in its `meta.json`."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated, Literal

from msgspec import Meta, Struct, field

_Number = Annotated[int, Meta(ge=0, le=1 << 62)]


class BackupServer(Struct, frozen=True, rename="pascal"):
    """A member at the time of the backup, with the field names of Go."""

    suffrage: int
    id: str = field(name="ID")
    address: str = ""


class BackupMembers(Struct, frozen=True, rename="pascal"):
    """All members at that time."""

    servers: list[BackupServer]


class BackupInfo(Struct, frozen=True, kw_only=True, rename="pascal"):
    """Describes a backup. Most fields are those of `SnapshotMeta`.

    Attributes:
        index: The backup has the effect of all entries up to this one, and of no later one.
        size: The size of the state in bytes, before compression.
        cluster_id: The cluster that it comes from; None if a Go program wrote it.
        taken_at: By the clock of the member that took it; None if a Go program wrote it.
    """

    version: Literal[1] = 1
    id: str = field(name="ID")
    index: _Number
    term: _Number
    configuration: BackupMembers
    configuration_index: _Number
    size: _Number
    cluster_id: str | None = field(name="ClusterID", default=None)
    taken_at: Annotated[datetime, Meta(tz=True)] | None = None
