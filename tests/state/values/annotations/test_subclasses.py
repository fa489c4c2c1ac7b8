"""An object becomes its annotated base class with all its fields and behaviour, or is refused."""

from dataclasses import dataclass, field
from typing import ClassVar, NamedTuple

import attrs
import msgspec
import pydantic.dataclasses
import pytest
from pydantic import BaseModel, field_validator

from harness.state.typed_members import Members
from rafthttp import ResultUnavailableError, StateMachine, command, query
from rafthttp.state.builtin.versions import READ_ANNOTATIONS_SINCE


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
def test_a_subclass_that_only_adds_a_helper_and_a_repr_is_converted(base, decorate):
    @decorate
    class Form(base):
        def describe(self):
            return str(self.cents)

        def __repr__(self):
            return self.describe()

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


def test_a_result_that_would_act_differently_is_converted_only_in_earlier_entries():
    members = Members(Books, library_version=READ_ANNOTATIONS_SINCE - 1)
    with pytest.warns(UserWarning, match="Refund arrives as a Payment"):
        assert members.call(Books.undo) == Payment(30)
    members.activate()
    with pytest.raises(ResultUnavailableError, match="would lose its own signed"):
        members.call(Books.undo)


@dataclass
class Fee:
    cents: int = 0


@dataclass(slots=True)
class SlottedFee:
    cents: int = 0


@attrs.define(slots=False)
class AttrsFee:
    cents: int = 0


class StructFee(msgspec.Struct):
    cents: int = 0


class ModelFee(BaseModel):
    cents: int = 0


@pytest.mark.parametrize(
    ("base", "decorate"),
    [
        (Fee, dataclass(slots=True)),
        (Fee, attrs.define),
        (Fee, pydantic.dataclasses.dataclass(slots=True)),
        (SlottedFee, dataclass),
        (SlottedFee, dataclass(slots=True)),
        (SlottedFee, attrs.define(slots=False)),
        (AttrsFee, attrs.define),
        (AttrsFee, dataclass(slots=True)),
        (AttrsPayment, attrs.define(slots=False)),
        (StructFee, lambda kind: kind),
        (ModelFee, lambda kind: kind),
    ],
)
def test_a_field_arrives_wherever_the_subclass_keeps_it(base, decorate):
    @decorate
    class Form(base):
        cents: int = 5

    members, till = start_till(base)
    with pytest.warns(UserWarning, match=r"Form arrives as a \w+, because"):
        members.call(till.book, Form(cents=30))
    assert members.first.state.booked == [base(cents=30)]


def test_a_field_arrives_that_only_the_subclass_holds_as_a_constant():
    @dataclass
    class Form(Fee):
        cents: int = field(default=30, init=False)

    members, till = start_till(Fee)
    with pytest.warns(UserWarning, match="Form arrives as a"):
        members.call(till.book, Form())
    assert members.first.state.booked == [Fee(30)]


def test_a_property_in_the_place_of_a_field_is_refused():
    class Form(Payment):
        cents = property(lambda _: 30, lambda _, __: None)

    members, till = start_till(Payment)
    with pytest.raises(TypeError, match="would lose its own cents as"):
        members.call(till.book, Form(30))


def test_a_result_keeps_the_fields_in_its_slots_except_in_earlier_entries():
    @dataclass(slots=True)
    class Form(Fee):
        pass

    class Till(StateMachine):
        @command
        def quote(self) -> Fee:
            return Form(30)

    members = Members(Till, library_version=READ_ANNOTATIONS_SINCE - 1)
    with pytest.warns(UserWarning, match="without cents"):
        assert members.call(Till.quote) == Fee(0)
    members.activate()
    with pytest.warns(UserWarning, match="Form arrives as a Fee, because"):
        assert members.call(Till.quote) == Fee(30)
