"""What a caller keeps, converts and refuses, for arguments with each kind of annotation."""

import enum
import io
import ipaddress
import re
import warnings
from array import array
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from decimal import Decimal
from fractions import Fraction
from pathlib import Path, PurePosixPath
from typing import Annotated, Any, Literal, NewType
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from pydantic import Field
from sortedcontainers import SortedDict

from harness.state import value_classes as app
from harness.state.portraits import assert_same
from harness.state.typed_members import Members
from harness.state.value_samples import made_from
from harness.suite.sizes import some_quick
from rafthttp import StateMachine, command

ID = UUID(int=7)
SECOND_HALF_PAST_TWO = datetime(2024, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
NAIVE = SECOND_HALF_PAST_TWO.replace(tzinfo=None)
FUTURE, PAST = datetime(9000, 1, 1, tzinfo=UTC), datetime(2000, 1, 1, tzinfo=UTC)
LOWER = Annotated[str, pydantic.StringConstraints(to_lower=True, max_length=3)]


def machine_for(annotation):
    """Return a class whose field, argument and result have this annotation."""

    def keep(self, value):
        self.kept.append(value)
        return value

    keep.__annotations__ = {"value": annotation, "return": annotation}
    names = {"__annotations__": {"kept": list[annotation]}, "keep": command(keep)}
    return type("Keeper", (StateMachine,), names)


def assert_arrives(annotation, value, expected):
    machine = machine_for(annotation)
    members = Members(machine, machine)
    assert_same(members.call(machine.keep, value), expected)
    for member in (*members.members, members.replayed(), members.first.restarted()):
        assert_same(member.state.kept, [expected])


def assert_refused(annotation, value, text):
    machine = machine_for(annotation)
    members = Members(machine)
    with pytest.raises(TypeError, match=rf"Keeper\.keep\(\): .*{text}"):
        members.call(machine.keep, value)
    assert len(members.log) == 1, "only the activation"


def validated(annotation, value):
    return annotation, pydantic.TypeAdapter(annotation).validate_python(value)


def sample(name):
    return made_from([(name, 1)])[0]


def short(value):
    return re.sub(r" at 0x\w+", "", ascii(value))[:40]


class Wallet(pydantic.BaseModel, extra="allow"):
    __pydantic_extra__: dict[str, app.Card]


KEPT = [
    (None, None),
    (bool, True),
    (int, -(10**30)),
    (int, True),
    (float, float("nan")),
    (float, float("-inf")),
    (str, "\udc80"),
    (bytes, b"\xff"),
    (bytearray, bytearray(b"a")),
    (complex, 1j),
    (int | float, 5),
    (list[int], [2**64]),
    (dict[str, int], {"": 1, "#": 2}),
    (dict[int, str], {2: "b", 1: "a"}),
    (dict[tuple[int, UUID], date], {(1, ID): date.max}),
    (tuple[int, str], (1, "a")),
    (tuple[()], ()),
    (tuple[Decimal, ...], (Decimal("1.50"),)),
    (Sequence[int], (1, 2)),
    (Mapping[str, int], OrderedDict(a=1)),
    (Literal["a", 1, app.Colour.RED], app.Colour.RED),
    (NewType("UserId", UUID), ID),
    (datetime, datetime.max.replace(tzinfo=UTC)),
    (datetime, SECOND_HALF_PAST_TWO),
    (datetime, NAIVE),
    (datetime, PAST.replace(tzinfo=timezone(timedelta(hours=-3), "BRT"))),
    (time, SECOND_HALF_PAST_TWO.timetz()),
    (date, date.min),
    (timedelta, timedelta(microseconds=-1)),
    (ZoneInfo, ZoneInfo("Asia/Tokyo")),
    (Fraction, Fraction(1, 3)),
    (re.Pattern[str], re.compile("a", re.IGNORECASE)),
    (Path, Path("a/../b")),
    (PurePosixPath, PurePosixPath("/a")),
    (ipaddress.IPv4Address, ipaddress.IPv4Interface("192.0.2.1/24")),
    (ipaddress.IPv6Network, ipaddress.IPv6Network("2001:db8::/32")),
    (app.Colour, app.Colour.MIXED),
    (app.Access, app.Access.READ | app.Access.RUN),
    (app.Rank | int, app.Rank.HIGH),
    (app.Tone | str, "soft"),
    (app.Task, app.Task(1, 5)),
    (app.Task | app.Mail, app.Mail(1, to="ann")),
    (app.Point, app.Point(ID, 5)),
    (app.Crate[Decimal], app.Crate(Decimal("1.0"))),
    (app.Tool, app.Tool(1)),
    (app.Badge, app.Badge("a")),
    (app.Event, app.Event(1)),
    (app.Cell, app.Cell(body=(1,))),
    (app.Pair, app.Pair([1])),
    (app.Options, {"point": app.Point(1), "body": 1}),
    (app.User, app.User(login="ann", role="root", token="word", more=ID)),
    (app.User | app.Admin, app.Admin()),
    (app.Card | app.Cash, app.Cash()),
    (app.Stamp, app.Stamp(at=NAIVE)),
    (app.Account, sample("model with pydantic's types")),
    (app.Page[app.Card], app.Page[app.Card](body=[app.Card()])),
    (app.Bag, app.Bag([1])),
    (app.Order, app.Order(1, 2)),
    (deque[int], deque([1], 2)),
    (Counter[str], Counter(a=-1)),
    (OrderedDict[str, int], OrderedDict(b=1, a=2)),
    (defaultdict[str, list[int]], defaultdict(list, a=[1])),
    (dict[str, defaultdict[str, int]], {"a": defaultdict(int)}),
    (SortedDict, SortedDict(b=1, a=2)),
    (Any, {"price": Decimal("1.50"), "id": ID, "at": (SECOND_HALF_PAST_TWO,)}),
    validated(pydantic.SecretStr, "word"),
    validated(pydantic.Secret[int], 5),
    validated(pydantic.HttpUrl, "https://example.com"),
    validated(pydantic.PostgresDsn, "postgres://a.example,b.example/c"),
    validated(pydantic.ByteSize, "1KiB"),
    validated(pydantic.AwareDatetime, "2024-01-01T00:00:00+01:00"),
    validated(pydantic.IPvAnyAddress, "192.0.2.1"),
    validated(pydantic.IPvAnyNetwork, "192.0.2.0/24"),
    validated(pydantic.JsonValue, {"": [1, 1.0, None]}),
    validated(pydantic.UUID4, "12345678-1234-4234-8234-123456789012"),
    validated(pydantic.Json[list[int]], "[1]"),
    (LOWER, "ABC"),
    (Annotated[int | str, Field(union_mode="left_to_right")], "a"),
    (Annotated[app.Card | app.Cash, Field(discriminator="kind")], app.Cash()),
    (tuple[pydantic.PositiveInt, app.Rank], (app.Rank.HIGH, app.Rank.LOW)),
    (tuple[Annotated[int, msgspec.Meta(ge=1)], app.Rank], (app.Rank.HIGH, app.Rank.LOW)),
    (tuple[LOWER | Annotated[str, Field(min_length=4)], app.Tone], (app.Tone.SOFT, app.Tone.SOFT)),
    (Wallet, Wallet(first=app.Card())),
]


@pytest.mark.parametrize(("annotation", "value"), some_quick(KEPT, every=10), ids=short)
def test_an_argument_of_its_annotated_type_is_kept_exactly(annotation, value):
    assert_arrives(annotation, value, value)


LIMITS = [
    (pydantic.PositiveInt, 1, 0, "greater than 0"),
    (pydantic.PositiveInt | None, None, 0, "greater than 0"),
    (pydantic.PositiveInt | str, "a", 0, "greater than 0"),
    (list[pydantic.PositiveInt], [1], [1, 0], r"greater than 0 - at `\$.value\[1\]`"),
    (dict[pydantic.PositiveInt, str], {1: ""}, {0: ""}, "greater than 0"),
    (pydantic.FiniteFloat, 1.0, float("inf"), "finite"),
    (Annotated[int, Field(le=9, multiple_of=3)], 9, 8, "multiple of 3"),
    (Annotated[int | None, Field(ge=1)], None, 0, "greater than or equal to 1"),
    (Annotated[int, msgspec.Meta(ge=1)], 1, 0, ">= 1"),
    (Annotated[str, msgspec.Meta(pattern="^a")], "ab", "b", "matching regex"),
    (Annotated[list[app.Card], msgspec.Meta(min_length=1)], [app.Card()], [], "length >= 1"),
    (Annotated[list[app.Card], Field(min_length=1)], [app.Card()], [], "at least 1"),
    (Annotated[deque[int], Field(max_length=1)], deque([1]), deque([1, 2]), "at most 1"),
    (Annotated[deque[int], msgspec.Meta(min_length=1)], deque([1]), deque(), "length >= 1"),
    (Annotated[Decimal, Field(decimal_places=1)], Decimal("1.5"), Decimal("1.55"), "1 decimal"),
    (Annotated[datetime, msgspec.Meta(tz=True)], PAST, NAIVE, "timezone"),
    (pydantic.FutureDatetime, FUTURE, PAST, "in the future"),
    (pydantic.PastDate, PAST.date(), FUTURE.date(), "in the past"),
    (pydantic.AwareDatetime, PAST, NAIVE, "timezone"),
    (pydantic.JsonValue, [1], [ID], "JSON"),
    (LOWER, "ABC", "abcd", "at most 3"),
]


@pytest.mark.parametrize(
    ("annotation", "good", "bad", "text"), some_quick(LIMITS, every=10), ids=short
)
def test_the_caller_checks_a_limit(annotation, good, bad, text):
    assert_arrives(annotation, good, good)
    assert_refused(annotation, bad, text)


def test_the_caller_checks_a_limit_in_a_dataclass():
    line = make_dataclass("Line", [("count", pydantic.PositiveInt)])
    assert_refused(line, line(0), r"greater than 0 - at `\$.value.count`")


def test_a_whole_number_in_a_float_of_a_dataclass_is_checked_as_a_float():
    line = make_dataclass("Line", [("price", Annotated[float, msgspec.Meta(ge=0.5)])])
    assert_arrives(line, line(5), line(5))
    assert_refused(line, line(0), ">= 0.5")


def test_a_limit_is_checked_again_after_a_call_with_the_same_types():
    machine = machine_for(pydantic.PositiveInt)
    members = Members(machine)
    assert [members.call(machine.keep, 1) for _ in range(3)] == [1] * 3
    with pytest.raises(TypeError, match="greater than 0"):
        members.call(machine.keep, 0)


def test_a_value_that_a_later_limit_would_refuse_is_still_replayed_and_restored():
    before, after = machine_for(datetime), machine_for(pydantic.FutureDatetime)
    members = Members(before)
    members.call(before.keep, PAST)
    assert members.replayed(after).state.kept == [PAST]
    assert members.first.restarted(after).state.kept == [PAST]


@pytest.mark.parametrize(
    ("annotation", "wrap"),
    some_quick(
        [
            (Any, lambda inner: [inner]),
            (Any, lambda inner: {"a": inner}),
            (Any, lambda inner: (inner,)),
            (Any, lambda inner: deque([inner])),
            (pydantic.JsonValue, lambda inner: [inner]),
            (app.Link, app.Link),
            (app.Pair, app.Pair),
            (app.Page, lambda inner: app.Page.model_construct(body=inner)),
        ],
        every=8,
    ),
)
@pytest.mark.parametrize("core", [1, Decimal(1), SECOND_HALF_PAST_TWO], ids=short)
def test_an_argument_may_have_100_levels_and_no_more(annotation, wrap, core):
    value = 1 if annotation is pydantic.JsonValue else core
    for _ in range(100):
        value = wrap(value)
    assert_arrives(annotation, value, value)
    assert_refused(annotation, wrap(value), "nested more than 100 levels")


@dataclass
class Line:
    id: UUID
    price: float = 0.0


@pytest.mark.parametrize(
    ("annotation", "value", "expected"),
    some_quick(
        [
            (float, 5, 5.0),
            (float | None, 5, 5.0),
            (list[float], [5, 0.5], [5.0, 0.5]),
            (UUID, str(ID), ID),
            (dict[UUID, int], {str(ID): 1}, {ID: 1}),
            (Decimal, "1.50", Decimal("1.50")),
            (datetime, "2000-01-01T00:00:00Z", PAST),
            (app.Tone, "soft", app.Tone.SOFT),
            (list[int], (1, 2), [1, 2]),
            (tuple[int, str], [1, "a"], (1, "a")),
            (Line, {"id": str(ID)}, Line(ID)),
            (Line | None, {"id": ID}, Line(ID)),
            (Line, Line(str(ID), 5), Line(ID, 5)),
            (list[Line], [Line(ID, 5), {"id": ID}], [Line(ID, 5), Line(ID)]),
            (app.Card, {"kind": "card"}, app.Card(kind="card")),
            (app.Pair, (1, 3), app.Pair(1, 3)),
        ],
        every=5,
    ),
    ids=short,
)
def test_the_caller_converts_what_format_1_converted(annotation, value, expected):
    assert_arrives(annotation, value, expected)


class Shown(app.Card):
    pass


@dataclass
class Discounted(Line):
    percent: int = 0


@dataclass
class Printable(Line):
    pass


class Name(str):
    __slots__ = ()


class Names(list):
    pass


class Size(enum.Enum):
    LARGE = "L"


@pytest.mark.parametrize(
    ("annotation", "value", "expected", "text"),
    some_quick(
        [
            (app.Card, Shown(), app.Card(), "a Shown arrives as a Card"),
            (Line, Printable(ID), Line(ID), "a Printable arrives as a Line"),
            (int, app.Rank.HIGH, 1, "a Rank arrives as a int"),
            (list[int], Names([1]), [1], "a Names arrives as a list"),
            (Any, [Line(ID)], [{"id": str(ID), "price": 0.0}], "a Line arrives as a dict"),
            (Any, {"a": app.Card()}, {"a": {"kind": "card"}}, "a Card arrives as a dict"),
            (Any, (Size.LARGE, ID), ("L", ID), "a Size arrives as a str"),
            (app.Link, app.Link(Size.LARGE), app.Link("L"), "a Size arrives as a str"),
            (app.Bag, app.Bag([Size.LARGE]), app.Bag(["L"]), "a Size arrives as a str"),
            (
                app.Page[app.Card],
                app.Page[app.Card](body=[Shown()]),
                app.Page[app.Card](body=[app.Card()]),
                "a Shown arrives as a Card",
            ),
        ],
        every=3,
    ),
    ids=short,
)
def test_an_object_loses_a_class_that_nothing_names_with_a_warning(
    annotation, value, expected, text
):
    with pytest.warns(UserWarning, match=text):
        assert_arrives(annotation, value, expected)


class Nowhere(tzinfo):
    def utcoffset(self, _):
        return timedelta(hours=1)


class Opaque:
    pass


class Open(enum.Enum):
    KNOWN = 1

    @classmethod
    def _missing_(cls, value):
        made = object.__new__(cls)
        made._name_, made._value_ = "OTHER", value
        return made


def with_attribute(value, name):
    vars(value)[name] = 1
    return value


@pytest.mark.parametrize(
    ("annotation", "value", "text"),
    [
        (int, "1", r"Expected `int`, got `str` - at `\$.value`"),
        (pydantic.SecretStr, "word", "Expected `SecretStr`, got `str`"),
        (Literal[1], True, "Expected"),
        (Line, Line("x"), r"Invalid UUID - at `\$.value.id`"),
        (Line, Discounted(ID), "a Discounted would lose percent as a Line"),
        (Any, {1}, "has a set"),
        (Any, {"a": [frozenset()]}, "has a set"),
        (app.Link, app.Link({1}), "has a set"),
        (app.User, app.User(more={1}), "has a set"),
        (Any, Opaque(), "Opaque cannot be sent"),
        (Any, Name("a"), "Name cannot be sent"),
        (Any, len, "builtin_function_or_method cannot be sent"),
        (Any, ValueError(), "ValueError cannot be sent"),
        (datetime, PAST.replace(tzinfo=Nowhere()), "time zone of the class Nowhere"),
        (Open, Open(2), "made by _missing_"),
        (app.Link, with_attribute(app.Link(1), ""), "attribute of a Link has no proper name"),
        (Any, with_attribute(OrderedDict(), "a"), "attributes of a OrderedDict"),
        (Any, SortedDict(abs), "SortedDict with a key function"),
        (Any, memoryview(array("i", [1])), "memoryview"),
    ],
    ids=short,
)
def test_the_caller_refuses_by_name_what_cannot_be_kept(annotation, value, text):
    assert_refused(annotation, value, text)


def test_a_card_number_keeps_its_attributes():
    model = pydantic.create_model("Payment", number=(pydantic.PaymentCardNumber, ...))
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        payment = model(number="4242424242424242")
    machine = machine_for(model)
    members = Members(machine)
    for found in (members.call(machine.keep, payment), *members.first.restarted().state.kept):
        assert_same(found, payment)
        assert vars(found.number) == vars(payment.number)


def test_text_of_a_subclass_in_a_model_is_kept_unless_it_has_attributes():
    class Code(str):
        __slots__ = ("country",)

    class Address(pydantic.BaseModel, arbitrary_types_allowed=True):
        code: Code

    address = Address(code=Code("a"))
    assert_arrives(Address, address, address)
    address.code.country = "b"
    assert_refused(Address, address, "attributes of a Code")


def test_a_time_zone_from_a_file_is_refused():
    header = b"TZif" + bytes(16) + b"".join(n.to_bytes(4) for n in (0, 0, 0, 0, 1, 4))
    zone = ZoneInfo.from_file(io.BytesIO(header + bytes(6) + b"UTC\0"))
    assert_refused(datetime, PAST.replace(tzinfo=zone), "ZoneInfo from a file")


def test_a_defaultdict_with_a_lambda_arrives_as_a_dict_with_a_warning():
    with pytest.warns(UserWarning, match="a defaultdict arrives as a dict"):
        assert_arrives(dict[str, int], defaultdict(lambda: 1, a=2), {"a": 2})


@pytest.mark.parametrize(
    ("annotation", "text"),
    [
        (set[int], "has a set"),
        (dict[str, frozenset[int]], "has a set"),
        (make_dataclass("Tagged", [("tags", set[str])]), r"has a set.*Tagged\.tags"),
        (pydantic.create_model("Tagged", tags=(set[str], ...)), r"has a set.*Tagged\.tags"),
        (Opaque, "Opaque, which cannot be sent"),
        (Name, "Name, which cannot be sent"),
        (Names, "Names, which cannot be sent"),
    ],
    ids=short,
)
def test_a_class_that_cannot_be_kept_is_refused_at_the_start(annotation, text):
    with pytest.raises(TypeError, match=text):
        Members(machine_for(annotation))


@pytest.mark.parametrize(
    ("make", "text"),
    [
        (set, "has a set"),
        (Opaque, "Opaque cannot be sent"),
        (lambda: defaultdict(lambda: 1), "factory <lambda>"),
    ],
)
def test_a_value_that_a_command_makes_fails_the_snapshot_with_its_field(make, text):
    class Maker(StateMachine):
        made: list[Any]

        @command
        def make(self) -> None:
            self.made.append(make())

    members = Members(Maker)
    members.call(Maker.make)
    with pytest.raises(TypeError, match=f"the field made of Maker: .*{text}"):
        members.first.snapshot()
