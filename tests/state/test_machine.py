"""`StateMachine` as a plain class in unit tests, and what a class must not declare."""

import time
from collections.abc import AsyncIterator, Callable
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any, ClassVar

import pytest
from pydantic import BaseModel

from harness.state.typed_members import Members
from rafthttp.state.machine import StateMachine, command, query


class Counter(StateMachine):
    value: int
    history: list[int]
    unit: ClassVar[str] = "pieces"

    @command
    def add(self, amount: int) -> int:
        self.value += amount
        self.history.append(self.entry.index)
        return self.value

    @command
    def add_twice(self, amount: int) -> datetime:
        self.add(amount)
        self.add(amount)
        return self.entry.time

    @command
    def forget(self) -> None:
        self.cache = 5


def test_a_command_is_a_plain_call_in_a_unit_test() -> None:
    counter, other = Counter(), Counter()
    assert counter.add(2) == 2
    assert counter.add(3) == 5
    assert counter.history[0] < counter.history[1]
    assert (other.value, other.history) == (0, [])


def test_a_command_that_calls_another_is_one_entry() -> None:
    counter = Counter()
    at = counter.add_twice(4)
    assert counter.value == 8
    assert len(set(counter.history)) == 1
    assert abs(datetime.now(UTC) - at) < timedelta(minutes=1)


def test_an_attribute_that_is_no_field_is_refused() -> None:
    counter = Counter()
    with pytest.raises(AttributeError, match="cache is no field of Counter"):
        counter.forget()
    assert not hasattr(counter, "cache")


class Tags(BaseModel):
    names: dict[str, set[str]]


def _with_field(kind: Any, **attributes: Any) -> type[StateMachine]:
    return type("Bad", (StateMachine,), {"__annotations__": {"field": kind}, **attributes})


@pytest.mark.parametrize(
    ("machine", "text"),
    [
        (_with_field(set[str]), "the field field of Bad is or has a set"),
        (_with_field(dict[str, list[frozenset[int]]]), "is or has a set"),
        (_with_field(list[Tags]), "is or has a set"),
        (_with_field(datetime), "the field field of Bad needs a default"),
        (_with_field(int, field="5"), "has a default that does not fit its type"),
        (_with_field(Callable[[], int]), "a Callable, which cannot be sent: use str"),
        (type("Bad", (Counter,), {"__annotations__": {"entry": int}}), "needs another name"),
    ],
)
def test_a_class_that_cannot_be_replicated_is_refused(
    machine: type[StateMachine], text: str
) -> None:
    with pytest.raises(TypeError, match=text):
        machine()


def test_a_state_machine_has_no_constructor_of_its_own() -> None:
    with pytest.raises(TypeError, match="Bad has an __init__: give its fields defaults"):

        class Bad(Counter):  # pyright: ignore[reportUnusedClass]
            def __init__(self) -> None: ...


def test_a_command_must_be_a_plain_function() -> None:
    async def wait(self: Counter) -> None: ...

    async def stream(self: Counter) -> AsyncIterator[int]:
        yield 5

    for function in (wait, stream):
        with pytest.raises(TypeError, match="must be a plain function: a command runs at once"):
            command(function)


def test_a_command_names_each_of_its_arguments() -> None:
    class Loose(StateMachine):
        @command
        def add(self, *amounts: int) -> None: ...

    with pytest.raises(TypeError, match=r"Loose.add\(\) has \*amounts: int: name each argument"):
        Loose()


class Sessions(StateMachine):
    expires: dict[str, datetime]

    @command
    def log_in(self, token: str, seconds: int) -> bool:
        self.expires[token] = self.entry.time + timedelta(seconds=seconds)
        return self.is_valid(token)

    @query
    def is_valid(self, token: str) -> bool:
        return self.expires[token] > self.entry.time

    @query
    def log_in_secretly(self) -> None:
        self.log_in("secret", 1)


def test_a_query_has_the_present_time_unless_a_command_calls_it():
    members = Members(Sessions)  # its log was written years ago
    assert members.call(Sessions.log_in, "old", 60)
    assert members.call(Sessions.log_in, "new", 10**10)
    for ask in (members.first.state.is_valid, partial(members.call, Sessions.is_valid)):
        assert (ask("old"), ask("new")) == (False, True)
    with pytest.raises(RuntimeError, match="would change the state of this process only"):
        members.call(Sessions.log_in_secretly)


def test_the_time_of_a_query_is_never_before_that_of_the_last_command(monkeypatch):
    members = Members(Sessions)
    members.call(Sessions.log_in, "expired", 0)
    monkeypatch.setattr(time, "time_ns", lambda: 0)
    assert not members.call(Sessions.is_valid, "expired")
    assert not members.first.restarted().state.is_valid("expired")
