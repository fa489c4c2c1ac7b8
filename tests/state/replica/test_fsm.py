"""`TypedFSM` with a seat-booking application: commands, errors, snapshots, bad entries."""

import functools
import io
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import Enum
from typing import Annotated, Any

import pytest
from fastapi import HTTPException
from pydantic import AfterValidator, BaseModel, validate_call

from harness.state.typed_members import Members
from harness.suite.sizes import some_quick
from rafthttp import CommandError, Log, RaftError, ReplicaFailedError
from rafthttp.features.cluster_state import ClusterState
from rafthttp.raft.types import LogType
from rafthttp.state.encoding.methods import MAGIC
from rafthttp.state.machine import StateMachine, command, query
from rafthttp.state.replica.fsm import TypedFSM


class Row(Enum):
    FRONT = "front"
    BACK = "back"


@dataclass
class Booking:
    user: str
    row: Row = Row.BACK
    price: float = 10.0


class Customer(BaseModel):
    name: str
    since: datetime


class Seats(StateMachine):
    taken: dict[str, Booking]
    customers: list[Customer]
    last: datetime | None
    lucky: int = 7

    @command
    def book(self, seat: str, user: str, *, row: Row = Row.BACK) -> Booking:
        if seat in self.taken:
            raise HTTPException(409, f"{seat} is taken")
        self.last = self.entry.time
        self.taken[seat] = booking = Booking(user, row)
        return booking

    @command
    def greet(self, customer: Customer) -> int:
        self.customers.append(customer)
        return len(self.customers)

    @command
    def draw(self) -> list[float]:
        self.lucky = self.entry.index
        return [self.entry.random.random(), self.entry.random.random()]

    @command
    def fail(self, how: str) -> None:
        raise {"value": ValueError("no", 5), "raft": RaftError("no"), "local": _local_error()}[how]

    @query
    def free(self, seats: list[str]) -> list[str]:
        return [seat for seat in seats if seat not in self.taken]


def _local_error() -> Exception:
    class LocalError(Exception):
        pass

    return LocalError("hidden")


class Replica:
    """A copy of the state, with its own position in the log."""

    def __init__(self) -> None:
        self.fsm = TypedFSM(Seats, ClusterState)
        self.state = self.fsm.application
        self.index = 0
        self.apply(self.fsm.activation())

    def apply(self, entry: bytes) -> bytes:
        self.index += 1
        time_ns = 1_700_000_000_000_000_000 + self.index
        return self.fsm.apply(Log(self.index, 1, LogType.COMMAND, entry, appended_at_ns=time_ns))

    def call(self, function: Any, *args: Any, **kwargs: Any) -> Any:
        method, entry = self.fsm.encode(function, args, kwargs)
        return self.fsm.result(method, self.apply(entry))


def _snapshot(fsm: TypedFSM[Any]) -> bytes:
    buffer = io.BytesIO()
    snapshot = fsm.snapshot()
    snapshot.persist(buffer)
    snapshot.release()
    return buffer.getvalue()


def test_a_command_returns_its_annotated_type_and_changes_the_state() -> None:
    replica = Replica()
    assert replica.call(Seats.book, "A1", user="ann", row=Row.FRONT) == Booking("ann", Row.FRONT)
    assert replica.state.taken == {"A1": Booking("ann", Row.FRONT)}
    assert replica.state.last == datetime.fromtimestamp(1_700_000_000, UTC)
    customer = Customer(name="ann", since=datetime(2020, 1, 1, tzinfo=UTC))
    assert replica.call(Seats.greet, customer) == 1
    assert replica.state.customers == [customer]


def test_the_entry_gives_the_same_random_numbers_to_every_copy() -> None:
    first, second = Replica(), Replica()
    numbers = first.call(Seats.draw)
    assert numbers == second.call(Seats.draw)
    assert numbers[0] != numbers[1]
    assert first.call(Seats.draw) != numbers
    assert first.state.lucky == 3


def test_an_exception_arrives_as_itself_and_says_where_it_was_raised() -> None:
    replica = Replica()
    replica.call(Seats.book, "A1", "ann")
    with pytest.raises(HTTPException) as caught:
        replica.call(Seats.book, "A1", "bob")
    assert (caught.value.status_code, caught.value.detail) == (409, "A1 is taken")
    assert "in book (test_fsm.py, line " in caught.value.__notes__[0]
    with pytest.raises(ValueError, match="no") as plain:
        replica.call(Seats.fail, "value")
    assert plain.value.args == ("no", 5)


@pytest.mark.parametrize(("how", "text"), [("raft", "RaftError: no"), ("local", "hidden")])
def test_an_exception_that_must_not_or_cannot_arrive_becomes_a_command_error(
    how: str, text: str
) -> None:
    with pytest.raises(CommandError, match=text):
        Replica().call(Seats.fail, how)


def test_a_snapshot_restores_every_field_with_its_type() -> None:
    first, second = Replica(), Replica()
    first.call(Seats.book, "A1", "ann")
    first.call(Seats.greet, Customer(name="ann", since=datetime(2020, 1, 1, tzinfo=UTC)))
    second.call(Seats.book, "Z9", "old")
    state = second.state
    second.fsm.restore(io.BytesIO(_snapshot(first.fsm)))
    assert second.state is state
    assert vars(state) == vars(first.state)
    second.index = first.index
    assert second.call(Seats.draw) == first.call(Seats.draw)


@pytest.mark.wide
def test_a_large_field_is_written_in_pieces_and_keeps_its_order() -> None:
    first, second = Replica(), Replica()
    count_if_empty = _snapshot(first.fsm).count(b"taken")
    first.state.taken = {str(number): Booking("ann") for number in range(25_001, 0, -1)}
    encoded = _snapshot(first.fsm)
    assert encoded.count(b"taken") == count_if_empty + 3, "each piece of its items has the name"
    second.fsm.restore(io.BytesIO(encoded))
    assert list(second.state.taken) == list(first.state.taken)
    with pytest.raises(ValueError, match="incomplete"):
        second.fsm.restore(io.BytesIO(encoded[:-1]))
    assert len(second.state.taken) == 25_001


@pytest.mark.parametrize(
    ("entry", "cause"),
    some_quick(
        [
            (b"", "no command of a StateMachine"),
            (b"5", "no command of a StateMachine"),
            (MAGIC, "truncated"),
            (MAGIC + b"\x92\xa4book", "truncated"),
            (MAGIC + b"\x92\xa4nope\x80", "command nope, which this program lacks"),
            (MAGIC + b"\x92\xa4free\x81\xa5seats\x90", "command free, which this program lacks"),
            (MAGIC + b"\x92\xa4book\x81\xa4seat\x01", "a value is no .*Arguments"),
            (
                MAGIC + b"\x92\xa4book\x83\xa4seat\xa1A\xa4user\xa1u\xa5extra\x01",
                "lacks the argument extra",
            ),
            (MAGIC[:-1] + b"\x02\x92\xa4draw\x92\xc2\x80", "no command of a StateMachine"),
            (MAGIC + b"\x92\xa4book\x92\xc2\x81\xa4seat\xa1A", "missing required field `user`"),
            (MAGIC + b"\x92\xa4draw\x92\xc2\x81\xa5extra\x01", "unknown field `extra`"),
            (MAGIC + b"\x92\xa5greet\x92\xc3\x81\xa8customer\x81\xa0\xa4Nope", "no class Nope"),
            (
                MAGIC + b"\x92\xa5greet\x92\xc3\x81\xa8customer\x81\xa0\x07",
                "UnreadableError: IndexError",
            ),
        ],
        every=3,
    ),
)
def test_an_entry_that_cannot_be_read_stops_the_replica_with_its_index(
    entry: bytes, cause: str
) -> None:
    replica = Replica()
    with pytest.raises(ReplicaFailedError, match=f"at log index 2 cannot be read: .*{cause}"):
        replica.apply(entry)
    assert vars(replica.state) == vars(Seats())
    with pytest.raises(TypeError, match="these bytes are no command of Seats"):
        replica.fsm.check_readable(entry)


def test_bytes_that_an_earlier_release_has_refused_are_refused_again() -> None:
    members = Members(Seats, format_number=1)
    method = members.first.fsm.method(Seats.book)
    for entry in (b"5", MAGIC + b"\x92\xa4nope\x80"):
        with pytest.raises(CommandError, match="no command"):
            members.first.fsm.result(method, members.apply(entry))
    with pytest.raises(ReplicaFailedError, match="log index 4 cannot be read"):
        members.apply(MAGIC + b"\x92\xa4book\x81\xa4seat\x01")


def test_a_direct_call_on_the_state_of_a_node_says_what_to_write() -> None:
    replica = Replica()
    with pytest.raises(RuntimeError, match=r"await node.call\(Seats.book, ...\)"):
        replica.state.book("A1", "ann")
    assert replica.state.free(["A1"]) == ["A1"]
    with pytest.raises(RuntimeError, match="only while a command runs"):
        _ = replica.state.entry


def test_wrong_arguments_are_found_before_anything_is_sent() -> None:
    fsm = Replica().fsm

    def encode(function: Any, *args: Any, **kwargs: Any) -> None:
        fsm.encode(function, args, kwargs)

    with pytest.raises(TypeError, match=r"Seats.book\(\): missing a required argument: 'user'"):
        encode(Seats.book, "A1")
    with pytest.raises(TypeError, match="multiple values for argument 'seat'"):
        encode(Seats.book, "A1", "ann", seat="A1")
    with pytest.raises(TypeError, match="too many positional arguments"):
        encode(Seats.book, "A1", "ann", Row.BACK)
    with pytest.raises(TypeError, match="unexpected keyword argument 'usr'"):
        encode(Seats.book, "A1", "ann", usr="ann")
    with pytest.raises(TypeError, match=r"Expected `str`, got `int` - at `\$.user`"):
        encode(Seats.book, "A1", 5)
    with pytest.raises(TypeError, match="type object cannot be sent: use str"):
        encode(Seats.book, "A1", object())
    with pytest.raises(TypeError, match="is no method of Seats, which this node runs"):
        encode(print, 5)


_VALIDATED: list[int] = []


def _only_if_open(function):
    @functools.wraps(function)
    def checked(self, *args, **kwargs):
        if not self.is_open:
            raise PermissionError("closed")
        return function(self, *args, **kwargs)

    return checked


class Till(StateMachine):
    is_open: bool

    @command
    @_only_if_open
    def below(self) -> None: ...

    @_only_if_open
    @command
    def above(self, *, amount: int = 1) -> None: ...

    @query
    @_only_if_open
    def asked(self) -> None: ...

    @command
    @validate_call
    def remind(self, at: Annotated[int, AfterValidator(_VALIDATED.append)]) -> int:
        return at


@pytest.mark.parametrize("function", [Till.below, Till.above, Till.asked])
def test_decorators_run_as_in_a_plain_call(function):
    for call in (
        functools.partial(function, Till()),
        functools.partial(Members(Till).call, function),
    ):
        with pytest.raises(PermissionError):
            call()


def test_an_entry_of_format_1_is_replayed_as_it_was_applied_without_decorators():
    assert Members(Till, format_number=1).call(Till.below) is None


def test_validate_call_does_not_validate_on_the_copies():
    assert Members(Till, Till).call(Till.remind, 5) == 5
    assert _VALIDATED == [5]
