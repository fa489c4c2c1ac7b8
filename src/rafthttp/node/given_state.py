"""What a node makes of the state machine that it is given: a class with types, or bytes."""

from __future__ import annotations

from typing import Any, NamedTuple, cast

from rafthttp.raft.errors import ConfigError
from rafthttp.raft.fsm import FSM
from rafthttp.state.builtin_client import ClusterClient
from rafthttp.state.calls import Calls, ReadIndex, Replicate
from rafthttp.state.changes import Changes
from rafthttp.state.machine import StateMachine
from rafthttp.state.replica.fsm import TypedFSM
from rafthttp.state.sessions.envelope import ENVELOPE_SIZE_BYTES
from rafthttp.state.sessions.fsm import SessionFSM


class GivenState(NamedTuple):
    """The state machine of a node.

    Attributes:
        state: what the application reads.
        fsm: what the consensus server runs. It can always apply commands once, also if this
            application does not ask for it: a command from another member may have an envelope.
        typed: what runs the commands of a `StateMachine`; None for an `FSM`.
        applies_once: whether a command that is sent several times is applied once.
    """

    state: Any
    fsm: SessionFSM
    typed: TypedFSM[Any] | None
    applies_once: bool

    @classmethod
    def of(cls, given: object) -> GivenState:
        """Examine what was passed to `Node`.

        Raises:
            ConfigError: it is neither the class of a `StateMachine` nor an `FSM` object.
            TypeError: the class cannot be used; the text says why, and what to write.
        """
        if isinstance(given, type) and issubclass(given, StateMachine):
            typed: TypedFSM[Any] = TypedFSM(given)
            return cls(typed.application, SessionFSM(typed), typed, applies_once=True)
        if isinstance(given, StateMachine):
            name = type(given).__name__
            raise ConfigError(f"pass the class: Node({name}), not Node({name}())")
        if isinstance(given, SessionFSM):
            return cls(given, given, None, applies_once=True)
        return cls(given, SessionFSM(cast("FSM", given)), None, applies_once=False)

    def command_size_bytes_max(self, entry_size_bytes_max: int) -> int:
        """Return the size of the largest command that fits into a log entry."""
        return entry_size_bytes_max - (ENVELOPE_SIZE_BYTES if self.applies_once else 0)

    def check_fits(self, entry_size_bytes_max: int) -> None:
        """Raise `ConfigError` if the log cannot take the entry that every command waits for."""
        if self.typed is not None and (size := len(self.typed.activation())) > entry_size_bytes_max:
            raise ConfigError(
                f"entry_size_bytes_max is {entry_size_bytes_max}; it must be at least {size}, for"
                " the entry that describes the commands of this state machine"
            )


class TypedState:
    """The parts that only a node with a `StateMachine` has. The arguments are those of `Calls`."""

    def __init__(
        self, fsm: TypedFSM[Any], replicate: Replicate, read_index: ReadIndex, timeout: float
    ) -> None:
        self.fsm = fsm
        self.calls = Calls(fsm, replicate, read_index, timeout)
        self.cluster = ClusterClient(fsm, self.calls)
        self.changes = Changes(fsm, read_index)
