"""The state of a shop, with the kinds of values that applications have and every release keeps."""

from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntEnum
from typing import Any, Literal, NamedTuple, NotRequired, TypedDict
from uuid import UUID, uuid4

from pydantic import BaseModel, Field, field_validator

from rafthttp import StateMachine, command, query


class Size(Enum):
    SMALL = "s"
    LARGE = "l"


class Urgency(IntEnum):
    LOW = 1
    HIGH = 2


class Address(BaseModel):
    city: str
    postal_code: str = Field(alias="postalCode")
    floor: int | None = None


class Card(BaseModel):
    kind: Literal["card"] = "card"
    digits: str


class Invoice(BaseModel):
    kind: Literal["invoice"] = "invoice"
    due: date


class Line(BaseModel):
    article: int | str
    size: Size
    price: Decimal = Field(gt=0)


class Order(BaseModel):
    id: UUID = Field(default_factory=uuid4)
    email: str = Field(alias="eMail")
    address: Address | None = None
    payment: Card | Invoice
    lines: list[Line] = Field(default_factory=list)
    placed: datetime
    details: dict[str, Any] = Field(default_factory=dict)

    @field_validator("email")
    @classmethod
    def normalize(cls, text):
        return text.strip().lower()


class Note(BaseModel):
    id: UUID = Field(default_factory=uuid4)
    text: str
    tags: list[str] = Field(default_factory=list)


class Position(NamedTuple):
    latitude: float
    longitude: float


class Label(TypedDict):
    code: bytes
    fragile: NotRequired[bool]


@dataclass
class Parcel:
    tracking: UUID
    position: Position
    label: Label
    value: Decimal
    leaves: datetime
    takes: timedelta
    box: tuple[int, int]
    urgency: Urgency = Urgency.LOW
    stops: list[str] = field(default_factory=list)
    sender: Address | None = None


@dataclass(frozen=True)
class Receipt:
    serial: int
    at: datetime
    total: Decimal


class SoldOutError(Exception):
    def __init__(self, article, left):
        super().__init__(f"{article} is sold out")
        self.left = left


class Shop(StateMachine):
    count: int
    orders: dict[int, Order]
    parcels: dict[int, Parcel]
    receipts: dict[int, Receipt]
    notes: dict[int, Note]
    settings: dict[int, dict[str, Any]]
    sold: dict[Size, int]
    turnover: Decimal = Decimal("0.00")
    imports: list[str]
    ticks: list[datetime]

    @command
    def place(self, number: int, order: Order, *, parcel: Parcel, more: dict[str, Any]) -> Receipt:
        self.count += 1
        self.orders[number], self.parcels[number], self.settings[number] = order, parcel, more
        total = sum((line.price for line in order.lines), Decimal(0))
        self.turnover += total
        for line in order.lines:
            self.sold[line.size] = self.sold.get(line.size, 0) + 1
        self.receipts[number] = Receipt(self.count, self.entry.time, total)
        return self.receipts[number]

    @command
    def remark(self, number: int, note: Note) -> Note:
        return self.notes.setdefault(number, note)

    @command
    def echo(self, order: Order, parcel: Parcel, times: int = 2) -> list[tuple[Order, Parcel]]:
        return [(order, parcel)] * times

    @command
    def reserve(self, article: str) -> None:
        if not article:
            raise KeyError("no article")
        raise SoldOutError(article, {"s": 0, "l": [1, 2]})

    @command
    def record_import(self, lock: str) -> None:
        self.imports.append(lock)

    @command
    def tick(self, due: datetime) -> None:
        self.ticks.append(due)

    @query
    def find(self, number: int) -> tuple[Order, Parcel] | None:
        return (self.orders[number], self.parcels[number]) if number in self.orders else None

    @query
    def placed_by(self, order: Order) -> list[int]:
        return [number for number, one in self.orders.items() if one.email == order.email]


def make_order(number):
    """Returns the same order for the same number. Every other one has only required fields."""
    placed = datetime(2026, 3, 1, 12, 0, 0, number, timezone(timedelta(hours=number % 3)))
    required = {"id": UUID(int=number), "eMail": f" Ann{number}@Example.org", "placed": placed}
    if number % 2:
        return Order(**required, payment=Invoice(due=date(2026, 4, 1)))
    return Order(
        **required,
        address=Address(city="Zürich", postalCode="8001"),
        payment=Card(digits="0042"),
        lines=[
            Line(article=number, size=Size.SMALL, price=Decimal("1.50")),
            Line(article=str(number), size=Size.LARGE, price=Decimal("20.00")),
        ],
        details={"gift": True, "weights": [1, 2.5], "wrap": {"colour": None}},
    )


def make_parcel(number):
    leaves = datetime(2026, 3, 2, 8, 30, tzinfo=UTC)
    parcel = Parcel(
        UUID(int=number << 64),
        Position(47.0, number / 8),
        Label(code=b"\x00\xff"),
        Decimal("21.500"),
        leaves,
        timedelta(days=1, microseconds=number),
        (3, number),
    )
    if number % 2:
        parcel.label["fragile"] = True
        parcel.leaves = leaves.replace(tzinfo=None)
        parcel.urgency, parcel.stops = Urgency.HIGH, ["Bern"]
        parcel.sender = Address(city="Genève", postalCode="1201", floor=3)
    return parcel


def make_settings(number):
    return {"": "empty key", "b": b"\x01", "a": [number, 0.5, None, {"deep": [True]}]}
