"""In a log of raft-http 0.12, every way in which pydantic builds an object gives the earlier."""

import dataclasses
import json
from datetime import date
from decimal import Decimal
from enum import Enum
from typing import Annotated, Any, Generic, NamedTuple, TypeVar

import pydantic
import pytest
from pydantic import BaseModel, ConfigDict, Field, RootModel, TypeAdapter, create_model

from harness.state.typed_members import Members
from rafthttp import StateMachine, Was, command
from rafthttp.state.builtin.versions import AGES_SINCE, EARLIER_DUMPS_SINCE

pytestmark = pytest.mark.slow

T = TypeVar("T")
ROW = {"price": 5}
FIRST = (int, str, "EUR")
MARKED = (Annotated[Decimal, Was(int)], Annotated[str, Was(str, default="EUR")], "USD")


def model(price_type, currency_type, default):
    class Base(BaseModel, validate_assignment=True):
        price: price_type
        currency: currency_type = default

    class Order(Base):
        pass

    return Order


def dataclass(price_type, currency_type, default):
    fields = [("price", price_type), ("currency", currency_type, default)]
    return dataclasses.make_dataclass("Order", fields)


def named_tuple(price_type, currency_type, default):
    class Order(NamedTuple):
        price: price_type
        currency: currency_type = default

    return Order


def by_adapter(order):
    validate = TypeAdapter(list[order]).validate_python
    return lambda: validate([ROW])[0]


def by_bare_adapter(order):
    adapter = TypeAdapter(order)
    return lambda: adapter.validate_json(json.dumps(ROW))


def by_wrapper(order):
    inner = create_model("Inner", order=(order, ...))
    validate = create_model("Outer", inner=(inner, ...)).model_validate
    return lambda: validate({"inner": {"order": ROW}}).inner.order


def by_deferred_wrapper(order):
    cart = create_model("Cart", order=(order, ...), __config__=ConfigDict(defer_build=True))
    return lambda: cart(order=ROW).order


def by_generic(order):
    class Page(BaseModel, Generic[T]):
        item: T

    page = Page[order]
    return lambda: page(item=ROW).item


def by_root_model(order):
    orders = RootModel[list[order]]
    return lambda: orders([ROW]).root[0]


def by_subclass(order):
    subclass = create_model("Special", __base__=order)
    return lambda: subclass(**ROW)


def by_base_class(order):
    return lambda: order.__base__(**ROW)


def by_json(order):
    return lambda: order.model_validate_json(json.dumps(ROW))


def by_strings(order):
    return lambda: order.model_validate_strings({"price": "5"})


def by_assignment(order):
    def build():
        built = order.model_construct(price=1)
        built.price = "5"
        assert built.model_fields_set == {"price"}
        return built

    return build


def by_wrapping_dataclass(order):
    cart = pydantic.dataclasses.dataclass(dataclasses.make_dataclass("Cart", [("order", order)]))
    return lambda: cart(ROW).order


def shop(number, order, build):
    class Shop(StateMachine):
        version = number
        orders: list[order]

        @command
        def describe(self) -> str:
            return describe(build())

    return Shop


def describe(order):
    return f"{order.price!r} {order.currency}"


def replace_release(first, marked, library_version=AGES_SINCE - 1):
    """Return members with a pending release, and what applies a call of the first one there."""
    members = Members(first, library_version=library_version)
    writer = members.first
    members.deploy(marked)
    (name,) = writer.state._definition.commands()
    return members, lambda: members.apply_call_of(writer, getattr(first, name))


def deploy(first, order, build):
    return replace_release(shop(1, first, None), shop(2, order, build))


def check_way(make, order, build):
    members, call = deploy(make(*FIRST), order, build)

    for _ in range(2):
        assert call() == "5 EUR"
        assert describe(build()) == "Decimal('5') USD"
    members.activate()
    assert call() == "Decimal('5') USD"


WRAPPING = [by_adapter, by_bare_adapter, by_wrapper, by_deferred_wrapper, by_generic, by_root_model]
OF_MODELS = [by_subclass, by_base_class, by_json, by_strings, by_assignment]


@pytest.mark.wide
@pytest.mark.parametrize("way", [*WRAPPING, *OF_MODELS, by_wrapping_dataclass])
def test_a_way_that_was_prepared_at_import(way):
    order = model(*MARKED)
    check_way(model, order, way(order))


@pytest.mark.wide
@pytest.mark.parametrize("way", [*WRAPPING, by_subclass])
def test_a_way_that_the_command_prepares(way):
    order = model(*MARKED)
    check_way(model, order, lambda: way(order)())


@pytest.mark.wide
@pytest.mark.parametrize("make", [dataclass, named_tuple])
def test_an_adapter_of_a_plain_class(make):
    order = make(*MARKED)
    check_way(make, order, by_adapter(order))


Size = Enum("Size", {"BIG": "big"})


@pytest.mark.parametrize(
    ("earlier", "marked", "price"),
    [
        (list[int], list[Annotated[Decimal, Was(int)]], [5]),
        (int | None, Annotated[Decimal, Was(int)] | None, None),
        (date, Annotated[int, Was(date)], "2026-01-02"),
        (Size, Annotated[int, Was(Size)], "big"),
    ],
)
def test_strict_json_is_read_as_by_the_active_release(earlier, marked, price):
    def strict(annotation):
        fields = {"price": (annotation, ...), "currency": (str, "EUR")}
        return create_model("Order", __config__=ConfigDict(strict=True), **fields)

    text = json.dumps({"price": price})
    first = strict(earlier)
    order = strict(marked)
    _, call = deploy(first, order, lambda: order.model_validate_json(text))

    assert call() == describe(first.model_validate_json(text))


def test_model_construct_takes_an_alias_before_the_earlier_default():
    order = model(*MARKED[:2], Field("USD", alias="unit", max_length=3))

    def build():
        built = order.model_construct(price=5, unit="CHF")
        assert built.model_fields_set == {"price", "currency"}
        return built

    _, call = deploy(model(*FIRST), order, build)

    assert call() == "5 CHF"


def test_a_copy_that_differs_names_validate_call_only_while_a_mark_is_pending():
    members, _ = deploy(model(*FIRST), model(*MARKED), None)

    assert "validate_call" in members.first.fsm.rules.of[""].advice_on_marks
    members.activate()
    assert members.first.fsm.rules.of[""].advice_on_marks == ""


FLOATS = Annotated[float, Was(int, convert=lambda cents: cents / 100)]


def priced(annotation, **namespace):
    return type(BaseModel)(
        "Order", (BaseModel,), {"__annotations__": {"price": annotation}, **namespace}
    )


def dumping_shop(number, order, dump):
    class Shop(StateMachine):
        version = number
        orders: list[order]

        @command
        def dump(self) -> str:
            return dump(order(price=450))

    return Shop


def dump_by_adapter(order):
    adapter = TypeAdapter(list[order])
    return lambda one: adapter.dump_json([one]).decode()


def dump_by_wrapper(order, annotation=None):
    cart = create_model("Cart", order=(annotation or order, ...))
    return lambda one: cart(order=one).model_dump_json()


DUMPS = {
    "model": lambda _: lambda one: one.model_dump_json(),
    "python": lambda _: lambda one: repr(one.model_dump(mode="json")),
    "adapter": dump_by_adapter,
    "late adapter": lambda order: lambda one: TypeAdapter(order).dump_json(one).decode(),
    "wrapper": dump_by_wrapper,
    "in any": lambda order: dump_by_wrapper(order, Any),
}


@pytest.mark.wide
@pytest.mark.parametrize("way", DUMPS.values(), ids=DUMPS)
def test_only_a_command_dumps_the_earlier_type(way):
    first = priced(int)
    order = priced(FLOATS)
    dump = way(order)
    members, call = replace_release(dumping_shop(1, first, None), dumping_shop(2, order, dump))

    assert call() == way(first)(first(price=450))
    assert "450.0" in dump(order(price=450))
    members.activate()
    assert "450.0" in call()


def test_a_field_serializer_stays():
    def with_unit(self, price):
        return f"{price} cents"

    order = priced(FLOATS, with_unit=pydantic.field_serializer("price")(with_unit))
    marked = dumping_shop(2, order, order.model_dump_json)
    _, call = replace_release(dumping_shop(1, priced(int), None), marked)

    assert call() == '{"price":"450 cents"}'


@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
def test_an_entry_of_0_10_is_replayed_with_the_dump_that_it_had():
    marked = dumping_shop(2, priced(FLOATS), lambda one: one.model_dump_json())
    _, call = replace_release(dumping_shop(1, priced(int), None), marked, EARLIER_DUMPS_SINCE - 1)

    assert call() == '{"price":450.0}'
