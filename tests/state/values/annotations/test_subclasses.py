"""An argument that would act differently as its annotated base class is refused at the caller."""

from dataclasses import dataclass
from typing import ClassVar, NamedTuple

import attrs
import msgspec
import pytest
from pydantic import BaseModel, field_validator

from harness.state.typed_members import Members
from rafthttp import StateMachine, command, query


class Signed:
    __slots__ = ()
    fee: ClassVar[int] = 0

    def signed(self):
        return self.cents

    def _rounded(self):
        return self.cents

    @property
    def label(self):
        return "payment"

    @classmethod
    def account(cls):
        return "income"


@dataclass
class Payment(Signed):
    cents: int


@attrs.define
class AttrsPayment(Signed):
    cents: int


class StructPayment(msgspec.Struct, Signed):
    cents: int


class ModelPayment(BaseModel, Signed):
    cents: int


class TuplePayment(NamedTuple):
    cents: int

    def signed(self):
        return self.cents


class Basket(BaseModel):
    payments: list[ModelPayment]


BASES = [Payment, AttrsPayment, StructPayment, ModelPayment, TuplePayment]


def start_till(annotation):
    class Till(StateMachine):
        booked: list[annotation]

        @command
        def book(self, payment: annotation) -> None:
            self.booked.append(payment)

    return Members(Till), Till


@pytest.mark.parametrize("base", BASES)
def test_a_subclass_that_overrides_a_method_is_refused_and_nothing_is_sent(base):
    class Refund(base):
        def signed(self):
            return -self.cents

    members, till = start_till(base)
    with pytest.raises(TypeError, match=r"Refund would lose its own signed as a \w*Payment: name"):
        members.call(till.book, Refund(cents=30))
    assert len(members.log) == 1


@pytest.mark.parametrize(
    ("name", "item"),
    [
        ("fee", 5),
        ("_rounded", lambda _: 0),
        ("label", property(lambda _: "refund")),
        ("account", classmethod(lambda _: "loss")),
    ],
)
def test_an_override_of_any_sort_counts_even_in_a_mixin(name, item):
    refund = type("Refund", (type("Mixin", (), {name: item}), Payment), {})
    members, till = start_till(Payment)
    with pytest.raises(TypeError, match=f"would lose its own {name} as"):
        members.call(till.book, refund(30))


def test_a_special_method_counts_unless_a_library_has_generated_it():
    @dataclass(order=True)
    class Refund(Payment):
        def __int__(self):
            return -self.cents

    members, till = start_till(Payment)
    with pytest.raises(TypeError, match="would lose its own __int__ as"):
        members.call(till.book, Refund(30))


def test_the_refusal_names_the_place_inside_a_model():
    class Refund(ModelPayment):
        def signed(self):
            return -self.cents

    members, till = start_till(Basket)
    with pytest.raises(TypeError, match=r"its own signed .* at `\$.payment.payments\[0\]`"):
        members.call(till.book, Basket(payments=[Refund(cents=30)]))


@pytest.mark.parametrize(
    ("base", "decorate"),
    [
        *((base, lambda kind: kind) for base in BASES),
        (Payment, dataclass),
        (AttrsPayment, attrs.define),
    ],
)
def test_a_subclass_that_only_adds_a_helper_is_converted(base, decorate):
    @decorate
    class Form(base):
        def describe(self):
            return str(self.cents)

    members, till = start_till(base)
    with pytest.warns(UserWarning, match="Form arrives as a"):
        members.call(till.book, Form(cents=30))
    assert members.first.state.booked == [base(cents=30)]


def test_a_model_with_validators_settings_and_other_defaults_is_converted():
    class Form(ModelPayment, strict=True):
        cents: int = 5

        @field_validator("cents")
        @classmethod
        def check(cls, cents):
            return abs(cents)

    members, till = start_till(ModelPayment)
    with pytest.warns(UserWarning, match="Form arrives as a"):
        members.call(till.book, Form(cents=-30))
    assert members.first.state.booked == [ModelPayment(cents=30)]


class Tip(Payment):
    pass


class Fine(Payment):
    pass


class Gift(Payment):
    pass


EXPENSES = (Fine,)


def is_expense(payment):
    return isinstance(payment, EXPENSES)


class Books(StateMachine):
    payments: list[Payment]

    @command
    def book(self, payment: Payment) -> None:
        if not isinstance(payment, Tip):
            self.payments.append(payment)

    @query
    def count_expenses(self) -> int:
        return sum(map(is_expense, self.payments))

    @command
    def undo(self) -> Payment:
        class Refund(Payment):
            def signed(self):
                return -self.cents

        return Refund(30)


@pytest.mark.parametrize(("kind", "function"), [(Tip, "Books.book"), (Fine, "is_expense")])
def test_an_empty_subclass_is_refused_if_the_code_tells_it_apart(kind, function):
    with pytest.raises(TypeError, match=rf"{function}\(\) tells the two apart: name"):
        Members(Books).call(Books.book, kind(30))


def test_an_empty_subclass_is_refused_if_the_import_of_some_code_fails():
    rules = {"__name__": "rules"}
    exec(
        "lazy from absent import is_tip\ndef is_income(payment): return not is_tip(payment)", rules
    )
    is_income = rules["is_income"]

    class Till(StateMachine):
        @command
        def book(self, payment: Payment) -> bool:
            return is_income(payment)

    with pytest.raises(TypeError, match="cannot be checked, as the import of is_tip raises"):
        Members(Till).call(Till.book, Gift(30))


def test_an_empty_subclass_that_no_code_names_is_converted():
    members = Members(Books)
    with pytest.warns(UserWarning, match="Gift arrives as a Payment"):
        members.call(Books.book, Gift(30))
    assert members.replayed().state.payments == [Payment(30)]


def test_a_result_is_converted_as_in_the_entries_of_earlier_releases():
    with pytest.warns(UserWarning, match="Refund arrives as a Payment"):
        assert Members(Books).call(Books.undo) == Payment(30)
