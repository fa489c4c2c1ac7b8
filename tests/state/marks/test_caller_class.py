"""A member tells another program's class from another release of its own, and translates values."""

from dataclasses import dataclass, field, make_dataclass
from typing import Any

import pytest
from fastapi import FastAPI

from harness.servers.in_process import address_of, loopback_listener, served
from rafthttp import AsyncClient, Node, StateMachine, VersionError, command, query
from rafthttp.state.encoding.callers import describe_caller
from rafthttp.state.marks.caller_class import CallerClass


def machine(name, fields, commands):
    def make(label):
        def function(self) -> None: ...

        function.__name__ = label
        return command(function)

    body = {"__annotations__": dict.fromkeys(fields.split(), int)}
    return type(name, (StateMachine,), body | {one: make(one) for one in commands.split()})


@pytest.mark.parametrize(
    ("client", "is_foreign"),
    [
        (("Store", "prices stock", "add clear sell"), False),
        (("Store", "prices", "clear"), False),
        (("Store", "prices stock users", "add clear sell buy"), False),
        (("Shop", "", "clear"), False),
        (("Stub", "", "add clear"), False),
        (("Cache", "", "clear"), True),
        (("Cache", "", "clear get"), True),
        (("Cache", "pages", "add clear"), True),
        (("Cache", "pages stock", "clear"), True),
        (("Shop", "pages", "clear"), True),
    ],
)
def test_only_a_class_that_is_evidently_of_another_program_is_refused(client, is_foreign):
    own, other = machine("Shop", "prices stock", "add clear sell"), machine(*client)
    caller = CallerClass(own._define(), describe_caller(other._define(), other))
    assert (caller.refusal is not None) is is_foreign


class Taken(Exception):  # noqa: N818
    pass


Old = make_dataclass("Booking", [("user", str)], slots=True)


@dataclass
class Reservation:
    user: str
    notes: list[str] = field(default_factory=list)


def seats(kind):
    class Seats(StateMachine):
        taken: dict[str, kind]

        @command
        def book(self, seat: str, booking: kind) -> kind:
            if seat in self.taken:
                raise Taken(self.taken[seat])
            self.taken[seat] = booking
            return booking

        @query
        def anything(self) -> Any:
            return self.taken

    return Seats


def serving(kind):
    listener = loopback_listener()
    node = Node(kind, address=address_of(listener))
    return node, served(node.mount(FastAPI()), listener)


@pytest.mark.slow
async def test_an_older_client_gets_its_own_classes():
    new, old = seats(Reservation), seats(Old)
    node, server = serving(new)
    async with server, AsyncClient([node.address]) as client:
        assert await client.call(old.book, "A1", Old("ann")) == Old("ann")
        await node.call(new.book, "A2", Reservation("bob", ["window"]))
        assert node.state.taken["A1"] == Reservation("ann")
        assert await client.call(old.anything) == {"A1": Old("ann"), "A2": Old("bob")}
        with pytest.raises(Taken) as raised:
            await client.call(old.book, "A2", Old("cat"))
        assert raised.value.args == (Old("bob"),)


@pytest.mark.slow
async def test_a_newer_client_cannot_use_an_attribute_that_the_members_lack():
    new, old = seats(Reservation), seats(Old)
    node, server = serving(old)
    async with server, AsyncClient([node.address]) as client:
        assert await client.call(new.book, "A1", Reservation("ann")) == Reservation("ann")
        with pytest.raises(VersionError, match="Booking has no field notes"):
            await client.call(new.book, "A2", Reservation("bob", ["window"]))
        assert node.state.taken == {"A1": Old("ann")}


class Orders(StateMachine):
    orders: int = 1

    @command
    def clear(self) -> None:
        self.orders = 0


class Carts(StateMachine):
    carts: int = 1

    @command
    def clear(self) -> None:
        self.carts = 0


class Shop(Orders, Carts):
    pass


@pytest.mark.slow
async def test_a_call_that_would_run_another_command_is_refused():
    node, server = serving(Shop)
    async with server, AsyncClient([node.address]) as client:
        text = r"Carts.clear\(\) cannot be called: Shop also inherits Orders.clear"
        with pytest.raises(TypeError, match=text):
            await node.call(Carts.clear)
        with pytest.raises(VersionError, match=text):
            await client.call(Carts.clear)
        with pytest.raises(VersionError, match="class Cache is of another program"):
            await client.call(machine("Cache", "", "clear").clear)
        assert vars(node.state) == {"orders": 1, "carts": 1}
        await client.call(Orders.clear)
        assert vars(node.state) == {"orders": 0, "carts": 1}
