"""`TypedFSM`: runs the commands of state machines that are written as classes."""

from __future__ import annotations

import itertools
import struct
from collections.abc import Callable, Iterator, Mapping, Sequence
from operator import itemgetter
from types import MethodType
from typing import Any, BinaryIO, Final, Generic, TypeVar

import msgspec
from msgspec.structs import astuple

from rafthttp.raft.errors import ReplicaFailedError
from rafthttp.raft.fsm import FSM, FSMSnapshot
from rafthttp.raft.runtime.fsm_calls import answer_of
from rafthttp.raft.types import Log
from rafthttp.state import results
from rafthttp.state.active_rules import ACTIVATE, ActiveRules
from rafthttp.state.cluster import ClusterState
from rafthttp.state.definition import Definition
from rafthttp.state.history import History
from rafthttp.state.machine import StateMachine
from rafthttp.state.methods import HEAD_SIZES, MAGIC, NAME_AT, Method, decode_call
from rafthttp.state.schema import Schemas, digest
from rafthttp.state.sessions.snapshot import read_up_to
from rafthttp.state.unusual_values import encode_piece
from rafthttp.state.waiters import Waiters

_S = TypeVar("_S", bound=StateMachine)

_SNAPSHOT_MAGIC: Final = b"\xf7RHSTA\x01"
_PIECE: Final = struct.Struct(">BHQ")
"""Number of the state machine, and the sizes of a field's name and of its content."""
_END: Final = _PIECE.pack(0xFF, 0, 0)


class TypedFSM(FSM, Generic[_S]):
    """Runs two state machines on one log: the application's, and the library's own.

    The answer of `apply` is always bytes (`results`), also for an exception, so that every caller
    gets the same, wherever it is.

    Args:
        application: the class of the application's state machine.

    Attributes:
        application: this process's copy of the application's state.
        cluster: this process's copy of the library's state.
        waiters: tasks that wait for a change of either.
        cluster_waiters: tasks that wait for a change of `cluster`.
        program: what this program knows of both state machines.
        digest: of `program`, to compare it with that of other members.
        rules: by which entries are applied now.
        history: the last commands.

    Raises:
        TypeError: the class cannot be used; the text says why, and what to write.
    """

    def __init__(self, application: type[_S]) -> None:
        self.application = application()
        self.cluster = ClusterState()
        self.waiters = Waiters()
        self.cluster_waiters = Waiters()
        self._has_cluster_changed = False
        self._machines: tuple[StateMachine, StateMachine] = (self.application, self.cluster)
        self._functions: dict[Callable[..., Any], tuple[StateMachine, Method]] = {}
        """By the functions that callers pass."""
        self.program: Final[Schemas] = {}
        for machine in self._machines:
            machine._is_copy = True
            self.program[machine._prefix] = machine._definition.schema(machine.version)
        self.digest = digest(self.program)
        self.rules = ActiveRules(self._machines, self.program, {})
        self.history = History()

    def encode(
        self, function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> tuple[Method, bytes]:
        """Return what `function` stands for, and the log entry that calls it.

        Raises:
            TypeError: it is no command of these state machines, or its arguments do not fit.
            VersionError: not all members know the command or an argument yet.
        """
        machine, method = self.method(function)
        entry = method.encode(args, kwargs)
        if self.rules.differ and not method.is_query:
            entry = self.rules.reduce_call(machine, method, entry)
        return method, entry

    def activation(self) -> bytes:
        """Return the log entry after which all members use what this program knows."""
        return self.cluster._definition.methods[ACTIVATE].encode((self.program,), {})

    def method(self, function: Callable[..., Any]) -> tuple[StateMachine, Method]:
        """Return the command or query that `function` stands for, and its state machine.

        It may also be the function of a base class, which the state machine overrides.

        Raises:
            TypeError: it is neither a command nor a query of these state machines.
        """
        found = self._functions.get(function)
        if found is not None:
            return found
        name: str = getattr(function, "__name__", "")
        for machine in self._machines:
            if any(vars(base).get(name) is function for base in type(machine).__mro__):
                method = machine._definition.methods.get(machine._prefix + name)
                if method is not None:
                    self._functions[function] = found = (machine, method)
                    return found
                raise TypeError(f"{function.__qualname__} needs @command or @query")
        raise TypeError(
            f"{getattr(function, '__qualname__', function)} is no method of"
            f" {type(self.application).__name__}, which this node runs"
        )

    def apply(self, log: Log) -> bytes:
        """Run one command (`FSM.apply`). One that cannot be read is answered with an error."""
        data = log.data
        size = HEAD_SIZES[data[NAME_AT]] if len(data) > NAME_AT else 0
        arguments: bytes | msgspec.Raw = data[size:]
        found = self.rules.by_head.get(data[:size])
        if found is not None:
            machine, method, function = found
        else:  # a long name, or no active command
            called = self._called(data, is_query=False)
            if isinstance(called, bytes):
                return called
            machine, method, arguments = called
            function = MethodType(method.with_values, machine)
        try:
            result = machine._run(log, function, astuple(method.decode(arguments)))
            answer = seen = (
                results.NONE if result is None else results.encode_result(method, result)
            )
        except BaseException as error:  # noqa: BLE001 - a result, or raised again
            raised = answer_of(error)
            answer, seen = results.encode_error(raised), type(raised).__name__.encode()
            data = b""
        if machine is self.cluster:
            self._has_cluster_changed = True
            data = b""
            if self.cluster.schemas is not self.rules.active:
                self._adopt_rules()
        elif self.rules.differ and answer is seen:
            answer = seen = self.rules.reduce_answer(machine, method, answer)
        history, time_ns = self.history, log.appended_at_ns or 0
        if time_ns >= history.next_sample_ns:
            history.add_sample(self.rules.newest_items(self.application), time_ns)
        history.add(log.index, data, seen)
        return answer

    def end_batch(self) -> None:
        """Wake up those who wait for what was applied (`FSM.end_batch`)."""
        self.waiters.wake()
        if self._has_cluster_changed:
            self._has_cluster_changed = False
            self.cluster_waiters.wake()

    def answer_query(self, data: bytes) -> bytes:
        """Run a query on this process's copy. It is encoded as a command, and so is its answer."""
        called = self._called(data, is_query=True)
        if isinstance(called, bytes):
            return called
        machine, method, arguments = called
        try:
            result = method.with_values(machine, *astuple(method.decode(arguments)))
        except Exception as error:  # noqa: BLE001 - the caller's
            return results.encode_error(error)
        return results.encode_result(method, result)

    def _called(
        self, data: bytes, *, is_query: bool
    ) -> tuple[StateMachine, Method, msgspec.Raw] | bytes:
        """Return the method and the arguments of an encoded call, or an answer with its error."""
        if not data.startswith(MAGIC):
            if not is_query and not self.rules.active:
                raise ReplicaFailedError(
                    "the log begins with a command of another program, which is no StateMachine."
                    " Check the data directory and the members"
                )
            return results.encode_text("the entry is no command of a StateMachine")
        try:
            name, arguments = decode_call(memoryview(data)[len(MAGIC) :])
        except msgspec.MsgspecError as error:
            return results.encode_text(f"the entry cannot be read: {error}")
        rules = self.rules
        found = rules.methods.get(name)
        if not is_query and name != ACTIVATE:
            if rules.refusal is not None:
                raise ReplicaFailedError(rules.refusal)
            if found is None and rules.is_active(name):
                raise ReplicaFailedError(
                    f"the log has the command {name}, which this program lacks"
                )
        if found is None or found[1].is_query is not is_query:
            return results.encode_text(f"there is no {'query' if is_query else 'command'} {name}")
        return *found, arguments

    def snapshot(self) -> FSMSnapshot:
        """Capture both states (`FSM.snapshot`)."""
        return _Snapshot(
            self.history.head(),
            [machine._definition for machine in self._machines],
            [
                (number, name.encode(), piece)
                for number, machine in reversed(list(enumerate(self._machines)))
                for name, piece in machine._definition.capture_fields(vars(machine))
            ],
        )

    def restore(self, source: BinaryIO) -> None:
        """Replace both states (`FSM.restore`).

        Raises:
            ReplicaFailedError: the snapshot has a state that this program does not know.
            ValueError: the snapshot is incomplete or damaged. The states are unchanged.
        """
        if read_up_to(source, len(_SNAPSHOT_MAGIC)) != _SNAPSHOT_MAGIC:
            raise ValueError("the snapshot is not of a StateMachine, or of a newer release")
        history = History.read(source)
        try:
            restored = self._read_fields(source)
        except (
            ArithmeticError,
            AttributeError,
            LookupError,
            TypeError,
            msgspec.MsgspecError,
        ) as error:
            raise ValueError(f"the snapshot cannot be read: {error}") from error
        if source.read(1):
            raise ValueError("the snapshot has data behind its end")
        for machine, values in zip(self._machines, restored, strict=True):
            vars(machine).update(values)
        self.history = history
        self._adopt_rules()
        self.waiters.wake()
        self.cluster_waiters.wake()

    def _read_fields(self, source: BinaryIO) -> list[dict[str, Any]]:
        restored = [machine._definition.initial_values() for machine in self._machines]
        for number, pieces in itertools.groupby(_read_pieces(source), lambda piece: piece[0]):
            machine = self._machines[number]
            # Not a generator expression: compiled, it would read all pieces into a list.
            fields = map(itemgetter(1, 2), pieces)
            restored[number] = machine._definition.decode_fields(fields)
            if machine is self.cluster:  # it comes first, and says what follows
                rules = ActiveRules(self._machines, self.program, restored[number]["schemas"])
                if rules.refusal is not None:
                    raise ReplicaFailedError(rules.refusal)
        return restored

    def _adopt_rules(self) -> None:
        """Apply later entries by the schemas that are active now."""
        self.rules = ActiveRules(self._machines, self.program, self.cluster.schemas)
        for machine in self._machines:
            schema = self.cluster.schemas.get(machine._prefix)
            machine._active_version = machine.version if schema is None else schema.version


class _Snapshot:
    """An `FSMSnapshot` of fields in pieces."""

    def __init__(
        self, history: bytes, definitions: list[Definition], pieces: list[tuple[int, bytes, Any]]
    ) -> None:
        self._history = history
        self._definitions = definitions
        self._pieces = pieces

    def persist(self, sink: BinaryIO) -> None:
        """Write the pieces (`FSMSnapshot`)."""
        sink.write(_SNAPSHOT_MAGIC + self._history)
        for number, name, piece in self._pieces:
            data = encode_piece(piece)
            # The snapshot replaces the log, so fail now if no process could start from it.
            self._definitions[number].decode_piece(name.decode(), data)
            sink.write(_PIECE.pack(number, len(name), len(data)) + name)
            sink.write(data)
        sink.write(_END)

    def release(self) -> None:
        """Free the pieces (`FSMSnapshot`)."""
        self._pieces = []


def _read_pieces(source: BinaryIO) -> Iterator[tuple[int, str, bytes]]:
    while (head := read_up_to(source, _PIECE.size)) != _END:
        if len(head) < _PIECE.size:
            raise ValueError("the snapshot is incomplete")
        number, name_size, data_size = _PIECE.unpack(head)
        name = read_up_to(source, name_size)
        data = read_up_to(source, data_size)
        if len(name) < name_size or len(data) < data_size:
            raise ValueError("the snapshot is incomplete")
        yield number, name.decode(), data
