"""Keep the state that a storage had before its first command, and rebuild a lost storage from it.

The log does not have that state. The copy is no snapshot: a start uses it only if the storage has
no position and writes other bytes, so a state that began empty needs no `FSM.restore`. A state
that is too large for a copy leaves a note, and the server takes a snapshot. Every call here blocks.
"""

from __future__ import annotations

import logging
import zlib
from io import BytesIO
from typing import Final

from rafthttp.raft.errors import DataDirectoryError, describe_error
from rafthttp.raft.runtime.on_disk.fsm import PositionFSM
from rafthttp.raft.runtime.snapshots.copying import TransferProgress, checksum
from rafthttp.raft.storage.protocols import LogStore, SnapshotStore
from rafthttp.raft.storage.snapshot_files import FileSnapshotStore
from rafthttp.raft.types import ServerID

_log = logging.getLogger("rafthttp.raft")

FIRST_STATE: Final = b"FirstState"
"""Key of what `persist` wrote before the first command, compressed, or of one of two notes."""
TOO_LARGE: Final = b"large"
TOO_SLOW: Final = b"slow"

# An empty database with a large schema fits, as in `snapshots/undo.py`.
_SIZE_BYTES_MAX: Final = 4 << 20
# Equal states with other ids, times or orders compress to sizes that differ by less.
_NOISE_BYTES: Final = 16


class StateBytes:
    """Collects what `persist` writes, as long as that is small."""

    def __init__(self) -> None:
        self.data = bytearray()
        self.is_too_large = False

    def add(self, data: bytes) -> None:
        """Take the next bytes."""
        self.is_too_large |= len(self.data) + len(data) > _SIZE_BYTES_MAX
        if not self.is_too_large:
            self.data += data

    def encode(self) -> bytes:
        """Return the value for `FIRST_STATE`."""
        return TOO_LARGE if self.is_too_large else zlib.compress(self.data)


class FirstCopy:
    """Brings a storage without a position to the state on which its log began.

    Args:
        has_commands: whether the log has a command. If not, a storage with more data than the
            first state becomes the first state.
    """

    def __init__(
        self,
        server_id: ServerID,
        storage: PositionFSM,
        log_store: LogStore,
        snapshot_store: SnapshotStore | None,
        *,
        has_commands: bool,
    ) -> None:
        self._server_id = server_id
        self._storage = storage
        self._log_store = log_store
        self._snapshot_store = snapshot_store
        self._has_commands = has_commands

    def rebuild(self) -> bool:
        """Return whether the storage is now known to have the first state.

        Raises:
            DataDirectoryError: it lacks data of the first state, which cannot be restored.
        """
        stored = self._log_store.get(FIRST_STATE)
        # Every restart before the first command comes here. `FirstState.keep` has a time limit.
        if stored is None or (stored == TOO_SLOW and not self._has_commands):
            return False
        present = self._read()
        if stored in (TOO_LARGE, TOO_SLOW):
            if present is not None and not present.is_too_large:
                raise lost_error(self._server_id)
            return False
        first = zlib.decompress(stored)
        if present is None:
            return self._has_commands and self._restore(first, None)
        if not present.is_too_large and present.data == first:
            return True
        # An empty storage has less. This one has other rows, or the tables of a newer program.
        gain_bytes = len(present.encode()) - len(stored)
        if present.is_too_large or gain_bytes > (_NOISE_BYTES if self._has_commands else 0):
            if not self._has_commands:
                self._log_store.set({FIRST_STATE: present.encode()})
            return False
        self._keep(present)
        if self._restore(first, present):
            return True
        if len(present.data) < len(first) or gain_bytes < -_NOISE_BYTES:
            raise lost_error(self._server_id, "FSM.restore does not work")
        return False

    def _read(self) -> StateBytes | None:
        """Return the present state, or None if the state machine cannot write it."""
        present = StateBytes()
        progress = TransferProgress(0)

        def add(data: bytes) -> None:
            present.add(data)
            if present.is_too_large:
                progress.give_up()

        try:
            checksum(self._storage.snapshot(), progress, add)
        except Exception:  # noqa: BLE001 - the application's; the caller warns
            return present if present.is_too_large else None
        return present

    def _keep(self, present: StateBytes) -> None:
        """Write the state to a file: nothing proves that it is empty."""
        if isinstance(self._snapshot_store, FileSnapshotStore):
            name = f"before-rebuild-{zlib.crc32(present.data):08x}.bin"
            self._snapshot_store.keep_file(name, lambda: BytesIO(present.data))

    def _restore(self, first: bytes, present: StateBytes | None) -> bool:
        """Restore the first state. Return False if `FSM.restore` fails, and changes nothing."""
        source = _NotedSource(first)
        try:
            self._storage.restore(source)
        except NotImplementedError:
            return False
        except Exception as error:
            after = self._read()
            if present is None or after is None or after.data != present.data:
                raise lost_error(
                    self._server_id, f"FSM.restore has failed: {describe_error(error)}"
                ) from error
            _log.warning("FSM.restore has failed: %s", describe_error(error))
            return False
        if first and not source.was_read:
            return False
        self._storage.commit()
        _log.warning(
            "The storage of %s's state machine has no position. It is built again from the state"
            " that it had at the first start, and the log.",
            self._server_id,
        )
        return True


def lost_error(server_id: ServerID, cause: str = "no snapshot of it was completed") -> Exception:
    """Return the error for a storage that lacks data of its first state."""
    return DataDirectoryError(
        f"the state machine of {server_id} lacks the data that it had before its first start. That"
        f" data is not in the log, and cannot be restored: {cause}. Put a copy of the original"
        " database in its place. Or, if other members have the state, move both its data directory"
        " and the state machine's files aside, and let it join again"
    )


class _NotedSource(BytesIO):
    """Knows whether it was read, also after `FSM.restore` has closed it."""

    _was_read = False

    @property
    def was_read(self) -> bool:
        return self._was_read if self.closed else self.tell() > 0

    def close(self) -> None:
        self._was_read = self.was_read
        super().close()
