"""Entries of format 1 are applied even if they are no longer valid, and the change to format 2."""

from collections import defaultdict, deque
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from typing import Annotated, Literal, Union

import msgspec
import pytest
from pydantic import (
    BaseModel,
    Field,
    FutureDate,
    FutureDatetime,
    HttpUrl,
    PositiveInt,
    SecretStr,
    create_model,
    field_validator,
)

from harness.state.format1_writer import encode_call
from harness.state.typed_members import Members
from rafthttp import ReplicaFailedError, StateMachine, VersionError, command
from rafthttp.state.encoding.methods import head_of

PAST = datetime(2020, 1, 1, tzinfo=UTC)


class Card(BaseModel):
    kind: Literal["card"] = "card"
    until: FutureDate


class Cash(BaseModel):
    kind: Literal["cash"] = "cash"


class Job(BaseModel):
    name: str = Field(alias="Name", max_length=2)
    at: FutureDatetime
    again: list[FutureDatetime | None]
    count: PositiveInt
    link: HttpUrl
    payment: Cash | Card
    tag: Annotated[str, Field(pattern="a")] | None

    @field_validator("count")
    @classmethod
    def refuse(cls, count):
        raise RuntimeError("a validator may raise anything")


@dataclass
class Slot:
    at: datetime

    def __post_init__(self):
        assert self.at > datetime.now(UTC)


class Queue(StateMachine):
    added: list[tuple[Job, Slot, int]]

    @command
    def add(self, job: Job, slot: Slot, size: Annotated[int, msgspec.Meta(gt=0)]) -> None:
        self.added.append((job, slot, size))


@pytest.mark.slow
def test_an_entry_that_is_no_longer_valid_is_applied():
    job = {
        "Name": "long",
        "at": "2020-01-01T00:00:00Z",
        "again": ["2020-01-01T00:00:00Z", None],
        "count": -1,
        "link": "https://example.org/",
        "payment": {"kind": "card", "until": "2020-01-01"},
        "tag": "b",
    }
    members = Members(Queue, format_number=1)
    arguments = {"job": job, "slot": {"at": PAST}, "size": 0}
    members.apply(head_of("add") + msgspec.msgpack.encode(arguments))
    for copy in (members.first, members.first.restarted()):
        ((stored, slot, size),) = copy.state.added
        assert vars(stored) == {
            "name": "long",
            "at": PAST,
            "again": [PAST, None],
            "count": -1,
            "link": HttpUrl("https://example.org/"),
            "payment": Card.model_construct(until=date(2020, 1, 1)),
            "tag": "b",
        }
        assert (slot.at, size) == (PAST, 0)


class Account(BaseModel):
    token: SecretStr


class Bank(StateMachine):
    accounts: list[Account]
    times: list[datetime]
    hits: defaultdict[str, int]

    @command
    def open(self, account: Account) -> None:
        self.accounts.append(account)

    @command
    def note(self, at: datetime, number: int = 0) -> datetime:
        self.times.append(at)
        return at

    @command
    def hit(self, user: str) -> int:
        self.hits[user] += 1
        return self.hits[user]


class MoreBank(Bank):
    recent: deque[int]

    @command
    def note(self, at: datetime, number: int = 0, more: deque[int] | None = None) -> datetime:
        self.recent.extend([number] * bool(number))
        return super().note(at)

    @command
    def forget(self, numbers: deque[int]) -> None: ...


def change_format(members):
    members.apply(members.first.fsm.activation())
    assert members.first.fsm.rules.is_format_2


@pytest.mark.slow
def test_a_value_that_format_1_has_changed_stays_so_and_later_ones_are_exact():
    members = Members(Bank, format_number=1)
    at = PAST.astimezone(timezone(timedelta(hours=2)))
    assert members.call(Bank.note, PAST) == PAST
    assert members.call(Bank.note, at).utcoffset() == timedelta(0)
    _, under_way = encode_call(members.first.fsm, Bank.note, (PAST,), {})
    change_format(members)
    members.apply(under_way)
    assert members.call(Bank.note, at).utcoffset() == timedelta(hours=2)
    members.call(Bank.open, Account(token="key"))
    for copy in (members.replayed(), members.first.restarted()):
        assert [one.hour for one in copy.state.times] == [0, 0, 0, 2]
        assert copy.state.accounts[0].token.get_secret_value() == "key"


@pytest.mark.slow
def test_a_field_that_only_format_2_knows_gets_into_no_snapshot_before_it():
    members = Members(Bank, MoreBank, format_number=1)
    members.members.reverse()
    members.call(MoreBank.note, PAST)
    assert members.first.restarted(Bank).state.times == [PAST]
    members.call(MoreBank.note, PAST, 5)
    with pytest.raises(TypeError, match="the field recent of MoreBank can only be stored once"):
        members.first.snapshot()
    del members.members[1]
    change_format(members)
    members.call(MoreBank.note, PAST, 1 << 70, deque())
    assert members.first.restarted().state.recent == deque([1 << 70])  # the activation reset it


@pytest.mark.slow
def test_a_defaultdict_gets_its_factory_at_the_change_so_that_a_replay_does_the_same():
    members = Members(Bank, format_number=1)
    members.members.append(members.first.restarted())
    with pytest.raises(KeyError):
        members.call(Bank.hit, "ann")
    change_format(members)
    assert members.call(Bank.hit, "ann") == 1
    assert members.replayed().state.hits == {"ann": 1}


@pytest.mark.slow
def test_an_entry_of_format_2_is_refused_after_an_old_backup_was_restored():
    members = Members(Bank, format_number=1)
    backup = members.first.snapshot()
    change_format(members)
    method, under_way = members.first.fsm.encode(Bank.note, (PAST,), {})
    members.first.fsm.restore(backup)
    with pytest.raises(Exception, match="nothing was done"):
        members.first.fsm.result(method, members.apply(under_way))
    assert members.first.state.times == []


def test_no_call_is_written_in_format_1():
    fsm = Members(Bank, format_number=1).first.fsm
    with pytest.raises(VersionError, match="not upgraded yet, and nothing was done"):
        fsm.encode(Bank.note, (PAST,), {})


def test_the_first_entry_of_a_new_cluster_does_not_change_the_format_of_an_old_one():
    members = Members(Bank, format_number=1)
    members.apply(Members(Bank).log[0].data)
    assert members.first.fsm.rules.is_format_1


def program(kind):
    return type("Shop", (StateMachine,), {"__annotations__": {"orders": list[kind]}})


class Counted(Decimal):
    made = 0

    def __new__(cls):
        cls.made += 1
        return Decimal(cls.made)


@pytest.mark.slow
def test_what_was_never_stable_in_a_schema_matches_anything():
    @dataclass
    class Order:
        price: Decimal = field(default_factory=Counted)

    old = Members(program(Order), format_number=1).first
    assert old.restarted(program(Order)).fsm.rules.refusal is None
    spellings = (Union[Card, Cash], Cash | Card)  # noqa: UP007
    one, other = (create_model("Order", pay=(kind, ...)) for kind in spellings)
    old = Members(program(one), format_number=1).first
    assert old.restarted(program(other)).fsm.rules.refusal is None


def test_a_type_that_format_1_lacks_cannot_come_with_the_same_release():
    @dataclass
    class Order:
        name: str

    @dataclass
    class MoreOrder:
        name: str
        steps: deque[int] = field(default_factory=deque)

    with pytest.raises(ReplicaFailedError, match="Upgrade raft-http on all members first"):
        Members(program(Order), format_number=1).first.restarted(program(MoreOrder))


class Purse(StateMachine):
    balance: int

    @command
    def draw(self, amount: int) -> int:
        if amount > 5:
            raise ValueError("too much", amount)
        self.balance -= amount
        return self.balance


def test_a_call_that_is_under_way_during_the_change_is_answered_in_format_1():
    members = Members(Purse, format_number=1)
    fsm = members.first.fsm
    small, large = (encode_call(fsm, Purse.draw, (amount,), {})[1] for amount in (2, 9))
    members.apply(fsm.activation())
    assert fsm.rules.is_format_2
    assert msgspec.msgpack.decode(members.apply(small)) == [0, -2]
    error = msgspec.msgpack.decode(members.apply(large))
    assert error[:3] == [1, "builtins:ValueError", ["too much", 9]]
    assert msgspec.msgpack.decode(members.apply(fsm.encode(Purse.draw, (1,), {})[1])) == [2, -3]


def test_a_result_lacks_the_attributes_that_are_not_active():
    def printer(*fields):
        receipt = msgspec.defstruct("Receipt", [("number", int), *fields])

        class Printer(StateMachine):
            @command
            def issue(self) -> receipt:
                return receipt(7)

        return Printer

    earlier = printer()
    members = Members(earlier, printer(("note", str, "")), format_number=1)
    answer = members.apply(encode_call(members.first.fsm, earlier.issue, (), {})[1])
    assert msgspec.msgpack.decode(answer) == [0, {"number": 7}]
