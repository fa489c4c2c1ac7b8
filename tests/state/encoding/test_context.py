"""Commands and queries run in one context, whatever the context of their caller is."""

import array
import contextvars
import copy
import decimal
import threading
from concurrent.futures import ThreadPoolExecutor
from decimal import ROUND_DOWN, ROUND_HALF_UP, Decimal
from typing import Annotated
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel, PlainSerializer, PlainValidator, field_validator

from harness.state.typed_members import Member, Members
from harness.suite.sizes import some_quick
from rafthttp import Node, StateMachine, command, query

TENANT = contextvars.ContextVar("tenant", default="nobody")
AMOUNT = Decimal("2.665")


def define_till():
    class Till(StateMachine):
        paid: list[str]

        @command
        def pay(self, amount: Decimal) -> str:
            self.paid.append(self.price(amount))
            return self.paid[-1]

        @query
        def price(self, amount: Decimal) -> str:
            return str(amount.quantize(Decimal("0.01")))

        @command
        def meddle(self) -> list[str]:
            seen = self.look()
            TENANT.set("a command")
            decimal.getcontext().prec = 2
            decimal.getcontext().traps[decimal.Rounded] = not Decimal(1) / 3
            return seen

        @query
        def look(self) -> list[str]:
            context = decimal.getcontext()
            return [TENANT.get(), str(context.prec), str(any(context.flags.values()))]

    return Till


def in_new_process(function):
    """Run a function as the top of a module does: without a decimal context."""
    return contextvars.Context().run(function)


def round_half_up():
    decimal.getcontext().rounding = ROUND_HALF_UP


def replace_context():
    decimal.setcontext(decimal.Context(rounding=ROUND_HALF_UP))


def program(before=lambda: None, after=lambda: None):
    before()
    till = define_till()
    after()
    return till


@pytest.mark.parametrize("place", some_quick(["before", "after"], every=2))
@pytest.mark.parametrize("setting", [round_half_up, replace_context])
@pytest.mark.parametrize("format_number", [1, 2])
def test_the_rounding_of_the_module_holds_on_every_thread(place, setting, format_number):
    def main():
        till = program(**{place: setting})
        assert till().pay(AMOUNT) == "2.67"
        members = Members(till, till, format_number=format_number)
        with decimal.localcontext(rounding=ROUND_DOWN):
            assert members.call(till.pay, AMOUNT) == "2.67"
            assert members.first.state.price(AMOUNT) == till().pay(AMOUNT) == "2.67"
        with ThreadPoolExecutor(1) as pool:
            assert pool.submit(members.call, till.pay, AMOUNT).result() == "2.67"
            assert pool.submit(members.call, till.price, AMOUNT).result() == "2.67"
            assert pool.submit(members.replayed).result().state.paid == ["2.67"] * 2

    in_new_process(main)


@pytest.mark.parametrize("setting", [lambda: None, round_half_up])
def test_no_variable_flag_or_setting_passes_between_a_command_and_others(setting):
    def main():
        till = program(setting)
        members, plain = Members(till), till()
        TENANT.set("a request")
        decimal.getcontext().prec = 5
        assert Decimal(1) / 3 == Decimal("0.33333")
        for _ in range(2):
            assert members.call(till.meddle) == plain.meddle() == ["nobody", "28", "False"]
            assert members.call(till.look) == plain.look() == ["nobody", "28", "False"]
        assert (TENANT.get(), decimal.getcontext().prec) == ("a request", 5)

    in_new_process(main)


def test_copies_with_other_settings_compute_by_the_log_and_a_release_changes_no_past_amount():
    old, new = in_new_process(program), in_new_process(lambda: program(round_half_up))
    members = Members(old, new)
    assert members.call(old.pay, AMOUNT) == "2.66"
    assert [one.fsm.rules.differ for one in members.members] == [False, True]
    members.apply(members.members[1].fsm.activation())
    assert members.call(old.pay, AMOUNT) == "2.67"
    assert not members.members[1].fsm.rules.differ
    assert members.replayed(new).state.paid == ["2.66", "2.67"]
    assert members.first.restarted().state.price(AMOUNT) == "2.67"


def test_a_class_gives_its_thread_no_decimal_context():
    variables = contextvars.Context()
    variables.run(lambda: Member(define_till()))
    assert not list(variables)


async def test_a_task_that_changes_the_shared_decimal_context_changes_no_command():
    with decimal.localcontext() as shared:
        till = program(after=round_half_up)
        async with Node(till) as node:
            shared.rounding = ROUND_DOWN
            TENANT.set("a request")
            assert await node.call(till.pay, AMOUNT) == "2.67"
            assert await node.call(till.meddle) == ["nobody", "28", "False"]


@pytest.mark.slow
def test_validators_of_format_1_run_in_the_context_of_commands():
    class Order(BaseModel):
        tenant: str

        @field_validator("tenant")
        @classmethod
        def fill(cls, _):
            return TENANT.get()

    class Shop(StateMachine):
        orders: list[Order]

        @command
        def order(self, order: Order) -> None:
            self.orders.append(order)

    def main():
        members, order = Members(Shop, format_number=1), Order(tenant="")
        members.call(Shop.order, order)
        TENANT.set("a request")
        assert members.replayed().state.orders == members.first.restarted().state.orders == [order]

    in_new_process(main)


def test_the_validator_of_a_type_that_only_pydantic_knows_runs_in_that_context():
    seen = []

    def parse(value):
        seen.append(TENANT.get())
        return array.array("b", value)

    class Order(BaseModel):
        data: Annotated[array.array, PlainValidator(parse), PlainSerializer(list)]

    class Shop(StateMachine):
        @command
        def order(self, order: Order) -> None: ...

    def main():
        members = Members(Shop)
        members.call(Shop.order, Order(data=[1]))
        TENANT.set("a request")
        seen.clear()
        members.replayed()
        assert seen == ["nobody"]

    in_new_process(main)


def test_the_time_zone_that_django_has_activated_does_not_reach_a_command():
    from django.utils import timezone

    class Clock(StateMachine):
        @command
        def switch(self) -> None:
            timezone.activate(ZoneInfo("Europe/Paris"))

        @command
        def forget(self) -> None:
            timezone.deactivate()

    def main():
        timezone.activate(ZoneInfo("Asia/Tokyo"))
        before = dict(contextvars.copy_context())
        Clock().switch()
        Clock().forget()
        assert dict(contextvars.copy_context()) == before != {}

    in_new_process(main)


def test_a_query_on_a_thread_is_no_part_of_the_command_that_runs_meanwhile():
    entered, asked = threading.Event(), threading.Event()

    class Slow(StateMachine):
        @command
        def wait(self) -> None:
            entered.set()
            asked.wait(10)

        @query
        def look(self) -> tuple[str, int]:
            return TENANT.get(), self.entry.index

    def ask():
        entered.wait(10)
        TENANT.set("a request")
        try:
            return members.first.state.look()
        finally:
            asked.set()

    members = Members(Slow)
    with ThreadPoolExecutor(1) as pool:
        answer = pool.submit(ask)
        members.call(Slow.wait)
    assert answer.result() == ("nobody", 1)


def test_a_plain_instance_can_be_copied():
    till = define_till()()
    copied = copy.deepcopy(till)
    copied.pay(AMOUNT)
    assert (till.paid, copied.paid) == ([], ["2.66"])
