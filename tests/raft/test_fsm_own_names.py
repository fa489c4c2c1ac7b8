"""An application may have its own use for the names that `FSM` has gained since release 0.7."""

import dataclasses
import sys
import threading
from functools import cached_property
from types import SimpleNamespace

import attrs
import pydantic
import pytest

from rafthttp import FSM, BytesSnapshot, Node

DECORATORS = {
    "dataclass": dataclasses.dataclass,
    "slots": dataclasses.dataclass(slots=True, frozen=True),
    "attrs": attrs.define,
}


class Methods:
    def apply(self, log):
        return threading.current_thread().name

    def end_batch(self):
        pass

    def snapshot(self):
        return BytesSnapshot(b"")

    def restore(self, source):
        pass


class Plain(Methods, FSM):
    pass


async def applies_on_thread(fsm):
    async with Node(fsm) as node:
        return await node.apply(b"command") != threading.current_thread().name


def test_the_default_can_be_read():
    assert FSM.blocking is Plain.blocking is Plain().blocking is False


@pytest.mark.parametrize("kind", DECORATORS)
async def test_a_field_inherits_no_default(kind):
    @DECORATORS[kind]
    class Tickets(Plain):
        blocking: object
        limit: int

    assert not await applies_on_thread(Tickets(["a ticket"], 10))
    assert await applies_on_thread(Tickets(True, 10))


async def test_a_strict_model_reads_what_it_dumped_under_each_release():
    class Tickets(pydantic.BaseModel, Plain, extra="forbid"):
        limit: int

    assert Tickets.model_validate({"limit": 1, "blocking": False}) == Tickets(limit=1)
    assert await applies_on_thread(Tickets(limit=1, blocking=True))
    assert Tickets(limit=1).blocking is False
    assert not await applies_on_thread(Tickets(limit=1))


@pytest.mark.filterwarnings("ignore:Field name .* shadows an attribute")
async def test_the_field_of_a_model_is_required():
    class Tickets(pydantic.BaseModel, Plain):
        blocking: bool

    assert Tickets.model_fields["blocking"].is_required()
    assert await applies_on_thread(Tickets(blocking=True))


def test_a_model_may_name_a_class_that_is_defined_later():
    class Tickets(pydantic.BaseModel, Plain):
        first: Ticket if sys.version_info >= (3, 14) else "Ticket" = None  # noqa: F821 - it is lazy

    class Ticket(pydantic.BaseModel):
        pass

    assert Tickets().blocking is False


async def test_a_registered_class_needs_no_such_attribute():
    @FSM.register
    class Registered(Methods):
        pass

    assert not await applies_on_thread(Registered())
    Registered.blocking = True
    assert await applies_on_thread(Registered())


async def test_the_attribute_of_a_later_base_or_a_delegate_shows_and_asks_for_no_thread():
    class Rules:
        blocking = True

    class Inheriting(Plain, Rules):
        pass

    class Delegating(Plain):
        def __getattr__(self, name):
            return getattr(SimpleNamespace(blocking=True), name)

    for fsm in (Inheriting(), Delegating()):
        assert fsm.blocking is True
        assert not await applies_on_thread(fsm)


@pytest.mark.parametrize("name", ["blocking", "stored_position"])
@pytest.mark.parametrize("decorator", [property, cached_property])
async def test_a_property_may_fail_while_the_state_is_empty(name, decorator):
    tickets = []
    cls = type("Tickets", (Plain,), {name: decorator(lambda _: tickets[0])})
    assert not await applies_on_thread(cls())
