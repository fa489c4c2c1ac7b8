"""Members with different releases of an application apply the same log by the same rules."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import cast

import pytest

from harness.state.typed_members import Member, Members
from rafthttp import ReplicaFailedError, StateMachine, VersionError, command


@dataclass
class Booking:
    user: str


class Seats(StateMachine):
    taken: dict[str, Booking]

    @command
    def book(self, seat: str, user: str) -> Booking:
        self.taken[seat] = booking = Booking(user)
        return booking

    @command
    def clear(self) -> None:
        self.taken.clear()


@dataclass
class NotedBooking:
    user: str
    note: str = ""


class MoreSeats(StateMachine):
    """The next release: a new argument, two new fields, a new rule, a new command."""

    version = 2
    oldest = 1
    taken: dict[str, NotedBooking]
    freed: int

    @command
    def book(self, seat: str, user: str, note: str = "") -> NotedBooking:
        if self.entry.version >= 2:
            seat = seat.upper()
        self.taken[seat] = booking = NotedBooking(user, note)
        return booking

    @command
    def clear(self) -> None:
        self.taken.clear()

    @command
    def free(self, seat: str) -> int:
        del self.taken[seat]
        self.freed += 1
        return self.freed


class LastSeats(StateMachine):
    """The release after that: without the first rule, and without `clear`."""

    version = 3
    oldest = 2
    taken: dict[str, NotedBooking]
    freed: int
    book = MoreSeats.book
    free = MoreSeats.free


@pytest.fixture(params=[1, 2], ids=["format 1", "format 2"])
def start(request: pytest.FixtureRequest) -> Callable[..., Members]:
    return partial(Members, format_number=request.param)


def test_a_new_release_follows_the_old_rules_until_it_is_active(
    start: Callable[..., Members],
) -> None:
    members = start(Seats, MoreSeats)
    old, new = members.members
    assert members.call_on(old, Seats.book, "a1", "ann") == Booking("ann")
    assert members.call_on(new, MoreSeats.book, "a2", "bob") == NotedBooking("bob")
    assert list(old.state.taken) == list(new.state.taken) == ["a1", "a2"]
    with pytest.raises(VersionError, match=r"MoreSeats.book\(\).note is new, and not all members"):
        members.call_on(new, MoreSeats.book, "a3", "cat", "window")
    with pytest.raises(VersionError, match=r"MoreSeats.free\(\) is new"):
        members.call_on(new, MoreSeats.free, "a1")
    assert len(members.log) == 3


def test_a_new_release_takes_effect_at_one_entry_of_the_log(start: Callable[..., Members]) -> None:
    members = start(Seats, MoreSeats)
    old, new = members.members
    members.call_on(old, Seats.book, "a1", "ann")
    members.members = [new]
    members.apply(new.fsm.activation())
    assert members.call_on(new, MoreSeats.book, "a2", "bob", "window").note == "window"
    assert members.call_on(new, MoreSeats.free, "a1") == 1
    replayed = Member(MoreSeats)
    for log in members.log:
        replayed.fsm.apply(log)
    assert vars(replayed.state) == vars(new.state)
    assert list(new.state.taken) == ["A2"]


def test_an_old_release_stops_when_a_new_one_is_active(start: Callable[..., Members]) -> None:
    members = start(Seats)
    (old,) = members.members
    entry = members.call_on(old, Seats.book, "a1", "ann") and members.log[-1]
    members.apply(members.replayed(MoreSeats).fsm.activation())
    text = (
        "cannot go on with the state of its cluster: it is older than its data: version 2 of Seats"
        " is active, and it has 1"
    )
    with pytest.raises(ReplicaFailedError, match=text):
        old.fsm.apply(entry)
    with pytest.raises(VersionError, match=text):
        members.call_on(old, Seats.clear)
    with pytest.raises(ReplicaFailedError, match=text):
        members.replayed(MoreSeats).restarted(Seats)


@pytest.mark.slow
def test_snapshots_of_both_releases_can_be_restored_by_both_before_the_activation(
    start: Callable[..., Members],
) -> None:
    members = start(Seats, MoreSeats)
    old, new = members.members
    members.call_on(old, Seats.book, "a1", "ann")
    restored = Member(Seats), Member(MoreSeats)
    restored[0].fsm.restore(new.snapshot())
    restored[1].fsm.restore(old.snapshot())
    members.members += restored
    members.call_on(new, MoreSeats.book, "a2", "bob")
    assert [vars(member.state) for member in restored] == [vars(old.state), vars(new.state)]


def test_a_release_without_the_first_rules_starts_from_a_later_snapshot_only(
    start: Callable[..., Members],
) -> None:
    members = start(MoreSeats)
    (new,) = members.members
    members.call_on(new, MoreSeats.book, "a1", "ann")
    last = Member(LastSeats)
    last.fsm.restore(new.snapshot())
    members.members = [new, last]
    assert members.call_on(last, LastSeats.free, "A1") == 1
    with pytest.raises(ReplicaFailedError, match=r"the log has the command clear, which .* lacks"):
        members.call_on(new, MoreSeats.clear)

    first = start(Seats)
    first.call_on(first.members[0], Seats.book, "a1", "ann")
    text = "version 1 of LastSeats is active, and this program only has the rules from version 2 on"
    last = Member(LastSeats)
    last.fsm.apply(first.log[0])
    with pytest.raises(ReplicaFailedError, match=text):
        last.fsm.apply(first.log[1])


def test_an_activation_never_takes_anything_away(start: Callable[..., Members]) -> None:
    members = start(MoreSeats)
    (new,) = members.members
    members.apply(Member(Seats).fsm.activation())
    assert members.call_on(new, MoreSeats.book, "a1", "ann", "window").note == "window"


def test_a_type_that_changed_is_named(start: Callable[..., Members]) -> None:
    class Numbered(StateMachine):
        taken: dict[int, Booking]
        book = Seats.book
        clear = Seats.clear

    member = Member(cast("type[StateMachine]", Numbered))
    with pytest.raises(ReplicaFailedError, match=r"Numbered\.taken has another type"):
        member.fsm.restore(start(Seats).members[0].snapshot())


def test_a_late_call_of_a_removed_command_is_refused_by_every_copy() -> None:
    members = Members(MoreSeats)
    method, late = members.first.fsm.encode(MoreSeats.clear, (), {})
    members.members = [members.first.restarted(LastSeats)]
    for _ in range(2):  # a later activation remembers it, too
        members.apply(members.first.fsm.activation())
        with pytest.raises(VersionError, match="there is no command clear, and nothing was done"):
            members.first.fsm.result(method, members.apply(late))
