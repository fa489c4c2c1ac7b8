"""Takes a state machine back to its initial state, so that a node can be started again.

A start restores the latest snapshot and applies the log behind it. A state machine that still had
the state of the earlier run would get those commands a second time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from io import BytesIO
from typing import Final, TypeVar

from rafthttp.raft.errors import ConfigError, describe_error
from rafthttp.raft.fsm import FSM, FSMSnapshot

INITIAL_STATE_SIZE_BYTES_MAX: Final = 16 << 20
"""The initial state is kept in memory. It is empty if the state machine gets everything from the
log; this leaves room for default content."""

_T = TypeVar("_T")


class SavedInitialState:
    """Saves the state of a state machine before its first start, and restores it at later ones.

    Args:
        fsm: a state machine that no node has used yet.
    """

    def __init__(self, fsm: FSM) -> None:
        self._fsm = fsm
        self._saved: bytes | None = None
        self._failure: Exception | None = None

    async def enter(self) -> None:
        """Save the state at the first call, and restore it at every later one.

        Raises:
            ConfigError: the state could not be saved or restored, and this is not the first start.
        """
        if self._saved is None and self._failure is None:
            try:
                snapshot = _guarded(self._fsm.snapshot)
                self._saved = await asyncio.to_thread(_guarded, lambda: _persisted(snapshot))
            except Exception as error:  # noqa: BLE001 - the application's; raised at a second start
                self._failure = error
            return
        failure = self._failure
        if self._saved is not None:
            source = BytesIO(self._saved)
            try:
                await asyncio.to_thread(_guarded, lambda: self._fsm.restore(source))
            except Exception as error:  # noqa: BLE001 - the application's; raised below
                failure = error
        if failure is not None:
            raise ConfigError(
                "this node cannot be started a second time: its state machine still has the state"
                " of the first run, and its initial state cannot be restored"
                f" ({type(failure).__name__}: {failure}). Create a new Node with a new state"
                " machine"
            ) from failure


class _BoundedBuffer(BytesIO):
    """Refuses a state that is too large to be kept in memory."""

    def write(self, data: bytes) -> int:  # type: ignore[override]  # what `persist` writes
        if self.tell() + len(data) > INITIAL_STATE_SIZE_BYTES_MAX:
            raise OSError(f"it has more than {INITIAL_STATE_SIZE_BYTES_MAX >> 20} MiB")
        return super().write(data)


def _guarded(call: Callable[[], _T]) -> _T:
    """Run the application's code, and turn the panic of an extension into an `Exception`."""
    try:
        return call()
    except (Exception, KeyboardInterrupt, SystemExit):
        raise
    except BaseException as error:
        raise RuntimeError(describe_error(error)) from error


def _persisted(snapshot: FSMSnapshot) -> bytes:
    buffer = _BoundedBuffer()
    try:
        snapshot.persist(buffer)
    finally:
        snapshot.release()
    return buffer.getvalue()
