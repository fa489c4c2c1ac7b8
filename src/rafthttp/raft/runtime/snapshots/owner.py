"""What the modules of this package need of the driver, which imports them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from rafthttp.raft.core.consensus import Consensus
from rafthttp.raft.runtime.commands.applier import Applier


class DiskCalls(Protocol):
    """The part of the disk queue that this module needs."""

    async def call(self, function: Callable[..., Any], *args: Any) -> Any:
        """Call a method of a store after all writes submitted so far."""
        ...


class SnapshotOwner(Protocol):
    """What snapshots need of the driver."""

    @property
    def core(self) -> Consensus:
        """The consensus core."""
        ...

    @property
    def applier(self) -> Applier:
        """Applies entries to the state machine."""
        ...

    @property
    def disk(self) -> DiskCalls:
        """The disk queue."""
        ...

    def on_write_failed(self, seq: int, error: Exception) -> None:
        """Stop using the disk after a failed write."""
        ...

    def fail(self, error: Exception) -> None:
        """Stop the server after an internal error."""
        ...
