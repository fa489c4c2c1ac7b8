"""An argument or a result that would lose fields, or have stars for a secret, is refused."""

from collections import deque
from dataclasses import dataclass, field
from functools import cached_property
from typing import Annotated, Any, NamedTuple, TypedDict
from uuid import UUID

import attrs
import msgspec
import pydantic
import pytest
from pydantic import BaseModel, Field, PrivateAttr, Secret, SecretBytes, SecretStr
from werkzeug.datastructures import MultiDict

from harness.state.portraits import assert_same
from harness.state.typed_members import Members
from rafthttp import ResultUnavailableError, StateMachine, command, query


class Payment(BaseModel):
    cents: int


class Transfer(Payment):
    account: str = ""


class Traced(Payment):
    _trace: str = PrivateAttr("t1")


class OpenPayment(Payment, extra="allow"):
    pass


class Formatted(Payment):
    @cached_property
    def text(self):
        return f"{self.cents} ct"


class Hidden(Payment):
    note: str = Field("", exclude=True)


class Basket(BaseModel):
    payments: list[Payment] = []
    anything: Any = None


@dataclass
class Price:
    cents: int


@dataclass
class Offer(Price):
    account: str = ""


@dataclass
class Noted:
    cents: int
    note: str = ""


@dataclass
class Stamped(Price):
    def __post_init__(self):
        self.stamp = 1


@dataclass(slots=True)
class Slim:
    cents: int


@dataclass(slots=True)
class Wide(Slim):
    account: str = ""


@attrs.define
class Fee:
    cents: int


@attrs.define
class BankFee(Fee):
    account: str = ""


@attrs.define
class ShownFee(Fee):
    @cached_property
    def text(self):
        return f"{self.cents} ct"


class Tip(msgspec.Struct):
    cents: int


class BankTip(Tip):
    account: str = ""


class Tagged(msgspec.Struct, tag=True, rename="camel"):
    total_cents: int
    anything: Any = None


class Row(TypedDict):
    cents: int


class Pair(NamedTuple):
    cents: int


class NotedPair(Pair):
    def __init__(self, _):
        self.account = "12"


class Login(BaseModel):
    password: SecretStr


class Key(BaseModel):
    password: SecretBytes


class Pin(BaseModel):
    password: Secret[int]


class Joined(Login):
    @pydantic.model_serializer
    def as_text(self):
        return f"ann:{self.password}"


class PlainLogin(BaseModel):
    password: str


@dataclass
class Account:
    logins: list[Any] = field(default_factory=list)


def keeper_of(annotation):
    def keep(self, value):
        self.kept.append(value)

    def look(self, value): ...

    keep.__annotations__ = look.__annotations__ = {"value": annotation}
    body = {"__annotations__": {"kept": list[Any]}, "keep": command(keep), "look": query(look)}
    return type("Keeper", (StateMachine,), body)


def assert_refused(annotation, value, text):
    machine = keeper_of(annotation)
    members = Members(machine)
    for function in (machine.keep, machine.look):
        with pytest.raises(TypeError, match=text):
            members.call(function, value)
    assert len(members.log) == 1, "only the activation"


def kept(annotation, value):
    machine = keeper_of(annotation)
    members = Members(machine)
    members.call(machine.keep, value)
    return members.first.restarted().state.kept[0]


def short(value):
    return getattr(value, "__name__", type(value).__name__)


TRANSFER = Transfer(cents=5, account="12")
LOGIN = Login(password="made-up")


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Payment, TRANSFER),
        (Payment, Transfer(cents=5)),
        (Price, Offer(5)),
        (Slim, Wide(5)),
        (Fee, BankFee(5)),
        (Tip, BankTip(5)),
        (Pair, NotedPair(5)),
        (Any, NotedPair(5)),
        (Payment | None, TRANSFER),
        (Payment | Price, TRANSFER),
        (dict[str, tuple[Payment, ...]], {"a": (TRANSFER,)}),
        (deque[Payment], deque([TRANSFER])),
        (Basket, Basket(payments=[TRANSFER])),
        (Basket, {"payments": [TRANSFER]}),
        (tuple[Payment, Any], (Payment(cents=1), Basket(payments=[TRANSFER]))),
        (Any, Basket(payments=[TRANSFER])),  # pydantic writes it as the annotated `Payment`
        (Payment, Offer(5)),
        (Price, TRANSFER),
        (Fee, TRANSFER),
        (Tip, BankFee(5)),
        (Row, TRANSFER),
        (Row, Offer(5)),
        *((kind, {"cents": 5, "account": "12"}) for kind in (Payment, Price, Fee, Tip)),
        (Price | Slim, {"cents": 5, "account": "12"}),
        (Basket, {"payments": [{"cents": 5, "account": "12"}]}),
    ],
    ids=short,
)
def test_an_argument_that_would_lose_a_field_is_refused(annotation, value):
    assert_refused(annotation, value, "would lose account as a")


@pytest.mark.parametrize(
    ("annotation", "value", "name"),
    [
        (Payment, Traced(cents=5), "_trace"),
        (Any, Traced(cents=5), "_trace"),
        (Traced, {"cents": 5, "_trace": "t2"}, "_trace"),
        (object, [Hidden(cents=5, note="a")], "note"),
        (Noted, Hidden(cents=5, note="a"), "note"),
        (Price, Stamped(5), "stamp"),
        (Any, Stamped(5), "stamp"),
        (Price, OpenPayment(cents=5, tip=1), "tip"),
    ],
    ids=short,
)
def test_private_excluded_undeclared_and_extra_attributes_count(annotation, value, name):
    assert_refused(annotation, value, f"would lose {name} as a")


def test_the_refusal_has_the_cure_and_the_place():
    assert_refused(
        Basket,
        Basket(payments=[TRANSFER]),
        r"name Transfer in the annotation, or pass a Payment - at `\$\.value\.payments\[0\]`",
    )


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Any, LOGIN),
        (object, Key(password=b"made-up")),
        (Any, Joined(password="made-up")),
        (dict[str, Any], {"mail": [LOGIN]}),
        (dict[str, Any], LOGIN),
        (dict[str, str], LOGIN),
        (PlainLogin, LOGIN),
        (Basket, Basket(anything=LOGIN)),
        (Any, Account([LOGIN])),
        (Account, Account([LOGIN])),
        (Tagged, {"type": "Tagged", "totalCents": 5, "anything": LOGIN}),
    ],
    ids=short,
)
def test_an_argument_that_would_have_stars_for_a_secret_is_refused(annotation, value):
    assert_refused(annotation, value, r"\*{10} in place of a secret")


def test_a_secret_of_any_type_is_refused():
    assert_refused(Any, Pin(password=1234), "in place of a secret")


class Aliased(BaseModel):
    total_cents: int = Field(0, alias="totalCents")
    city: str = Field("", validation_alias=pydantic.AliasPath("address", "city"))


class Lenient(Payment, extra="ignore"):
    pass


class InEuros(Payment):
    @pydantic.model_validator(mode="before")
    @classmethod
    def from_euros(cls, given):
        return {"cents": given["euros"] * 100}


class Wrapped(BaseModel):
    payment: Annotated[Payment, pydantic.BeforeValidator(lambda given: {"cents": given["ct"]})]


class Amounts(pydantic.RootModel[dict[str, int]]):
    pass


@pydantic.dataclasses.dataclass
class AliasedPrice:
    total_cents: int = Field(0, alias="totalCents")


class Priced(BaseModel):
    price: AliasedPrice


class Listed(msgspec.Struct, array_like=True):
    cents: int


class Patch(msgspec.Struct):
    cents: int | msgspec.UnsetType = msgspec.UNSET


PRICED = Priced(price={"totalCents": 5})


@pytest.mark.parametrize("kind", [Aliased, AliasedPrice])
def test_a_key_that_pydantic_reads_only_by_its_alias_is_refused(kind):
    assert_refused(kind, {"total_cents": 5}, "would lose total_cents")


def test_items_that_a_struct_has_no_field_for_are_refused():
    assert_refused(Listed, [5, "12"], "would lose item 1 as a Listed")


@pytest.mark.parametrize(
    ("annotation", "value", "expected"),
    [
        (Payment | Transfer, TRANSFER, TRANSFER),
        (Login, LOGIN, LOGIN),
        (Login, {"password": SecretStr("made-up")}, LOGIN),
        (Login | Any, LOGIN, LOGIN),
        (Traced, {"cents": 5}, Traced(cents=5)),
        (Payment, Price(5), Payment(cents=5)),
        (Tip, Fee(5), Tip(5)),
        (Row, Payment(cents=5), {"cents": 5}),
        (Row, {"cents": 5, "account": "12"}, {"cents": 5, "account": "12"}),
        (Price | Offer, {"cents": 5, "account": "12"}, Offer(5, "12")),
        (OpenPayment, {"cents": 5, "tip": 1}, OpenPayment(cents=5, tip=1)),
        (Aliased, {"totalCents": 5}, Aliased(totalCents=5)),
        (Aliased, {"address": {"city": "Ulm"}}, Aliased(address={"city": "Ulm"})),
        (Priced, {"price": {"totalCents": 5}}, PRICED),
        (Listed, [5], Listed(5)),
        (Lenient, {"cents": 5, "tip": 1}, Lenient(cents=5)),
        (InEuros, {"euros": 2}, InEuros(euros=2)),
        (Wrapped, {"payment": {"ct": 5}}, Wrapped(payment={"ct": 5})),
        (Amounts, {"a": 1}, Amounts({"a": 1})),
        (dict[UUID, int], Amounts({str(UUID(int=1)): 1}), {UUID(int=1): 1}),
        (Tagged, {"type": "Tagged", "totalCents": 5}, Tagged(5)),
    ],
    ids=short,
)
def test_an_argument_that_loses_nothing_arrives(annotation, value, expected):
    assert_same(kept(annotation, value), expected)


def test_a_dump_may_have_computed_fields_because_they_are_made_again():
    class Taxed(Payment):
        @pydantic.computed_field
        def tax(self) -> int:
            return self.cents // 5

    assert kept(Taxed, Taxed(cents=5).model_dump()).tax == 1


@pytest.mark.parametrize("annotation", [dict[str, Any], Any])
def test_a_form_that_has_a_key_twice_is_refused(annotation):
    form = MultiDict([("cents", 5), ("cents", 6)])
    assert_refused(annotation, form, "would keep only one value of 'cents'")


def with_cache(value):
    assert value.text == "5 ct"
    return value


class Revealed(Login):
    @pydantic.field_serializer("password")
    def reveal(self, password):
        return password.get_secret_value()


@pytest.mark.parametrize(
    ("annotation", "value", "expected"),
    [
        (Payment, with_cache(Formatted(cents=5)), Payment(cents=5)),
        (Fee, with_cache(ShownFee(5)), Fee(5)),
        (Account, {"logins": [with_cache(Formatted(cents=5))]}, Account([{"cents": 5}])),
        (Any, TRANSFER, {"cents": 5, "account": "12"}),
        (Any, OpenPayment(cents=5, tip=1), {"cents": 5, "tip": 1}),
        (Any, Aliased(totalCents=5), {"totalCents": 5, "city": ""}),
        (Any, Tagged(5), {"type": "Tagged", "totalCents": 5, "anything": None}),
        (Any, PlainLogin(password="*" * 10), {"password": "*" * 10}),
        (Any, Revealed(password="made-up"), {"password": "made-up"}),
        (Any, Pair(5), (5,)),
        (Any, PRICED, {"price": {"totalCents": 5}}),
        (Any, Patch(), {}),
    ],
    ids=short,
)
def test_an_argument_that_loses_only_its_class_arrives_with_a_warning(annotation, value, expected):
    with pytest.warns(UserWarning, match="arrives as a"):
        assert_same(kept(annotation, value), expected)


def test_the_extra_fields_of_a_subclass_arrive_in_its_base():
    with pytest.warns(UserWarning, match="arrives as a Payment, because"):
        assert kept(Payment, OpenPayment(cents=5, tip=1)).model_extra == {"tip": 1}


def returner_of(annotation, value):
    def give(self):
        self.calls += 1
        return value

    def show(self):
        return value

    give.__annotations__ = show.__annotations__ = {"return": annotation}
    body = {"__annotations__": {"calls": int}, "give": command(give), "show": query(show)}
    return type("Returner", (StateMachine,), body)


@pytest.mark.parametrize(
    ("annotation", "value", "text"),
    [
        (Payment, TRANSFER, "would lose account"),
        (list[Price], [Offer(5, "12")], "would lose account"),
        (Any, Hidden(cents=5, note="n"), "would lose note"),
        (Any, Login(password="hunter2"), "in place of a secret"),
    ],
)
def test_a_result_that_would_lose_a_field_or_a_secret_is_unavailable(annotation, value, text):
    machine = returner_of(annotation, value)
    members = Members(machine)
    with pytest.raises(ResultUnavailableError, match=f"the command was applied.*{text}"):
        members.call(machine.give)
    assert members.first.state.calls == 1
    with pytest.raises(ResultUnavailableError, match=text):
        members.call(machine.show)


@pytest.mark.parametrize("annotation", [Price, Price | None])
def test_a_result_of_another_named_class_loses_no_field_either(annotation):
    class Shop(returner_of(annotation, Noted(5, "paid"))):
        notes: list[Noted]

    with pytest.raises(ResultUnavailableError, match=r"was applied.*would lose note"):
        Members(Shop).call(Shop.give)


@pytest.mark.parametrize(
    ("annotation", "value", "expected"),
    [
        (Payment, Formatted(cents=5), Payment(cents=5)),
        (Any, Offer(5, "12"), {"cents": 5, "account": "12"}),
    ],
)
def test_a_result_that_loses_only_its_class_arrives_with_a_warning(annotation, value, expected):
    machine = returner_of(annotation, value)
    with pytest.warns(UserWarning, match="arrives as a"):
        assert Members(machine).call(machine.give) == expected
