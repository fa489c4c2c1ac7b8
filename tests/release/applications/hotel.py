"""A state machine with converters. Version 2 has euros in place of cents, and splits a name.

As a program, it is a client that books until the file `stop` exists, and prints each number.
"""

import itertools
import sys
from decimal import Decimal
from pathlib import Path
from typing import Annotated

from pydantic import BaseModel

from rafthttp import Client, Removed, StateMachine, Was, command, query

HAS_CONVERTERS = False
"""Whether this process has version 2."""


def split(name):
    first, _, last = name.rpartition(" ")
    return first, last


if HAS_CONVERTERS:
    Price = Annotated[
        Decimal,
        Was(int, convert=lambda cents: Decimal(cents) / 100, back=lambda euros: int(euros * 100)),
    ]
    Name = Annotated[str, Removed(into=("first", "last"), convert=split, back="{} {}".format)]

    class Booking(BaseModel):
        price: Price
        name: Name = ""
        first: str = ""
        last: str = ""

    ANN = Booking(price=Decimal("12.5"), first="Ann", last="Lee")
    NOTHING = Decimal(0)
else:
    Price = int

    class Booking(BaseModel):
        price: Price
        name: str

    ANN = Booking(price=1250, name="Ann Lee")
    NOTHING = 0


class Hotel(StateMachine):
    version = 2 if HAS_CONVERTERS else 1
    bookings: dict[str, Booking]
    paid: Price = NOTHING

    @command
    def book(self, key: str, booking: Booking, payment: Price) -> Booking:
        self.bookings[key] = booking
        self.paid += payment
        return booking

    @query
    def price_of(self, key: str) -> Price:
        return self.bookings[key].price


def book_until_stopped(name):
    with Client(timeout=60) as client:
        for number in itertools.count():
            assert client.call_once(name, Hotel.book, name, ANN, ANN.price) == ANN
            key = f"{name}/{number}"
            assert client.call(Hotel.book, key, ANN, ANN.price) == ANN
            assert client.call(Hotel.price_of, key) == ANN.price
            print("booked", key, flush=True)
            if Path("stop").exists():
                return


if __name__ == "__main__":
    book_until_stopped(sys.argv[1])
