"""A state machine with converters. Version 2 has euros in place of cents, and splits a name.

As a program, it is a client that books until the file `stop` exists, and prints each number.
It repeats a booking that a pause or a version has refused.
"""

import sys
import time
from decimal import Decimal
from pathlib import Path
from typing import Annotated

from pydantic import BaseModel

from rafthttp import Client, PausedError, Removed, StateMachine, VersionError, Was, command, query

HAS_CONVERTERS = False
"""Whether this process has version 2."""


def split(name):
    first, _, last = name.rpartition(" ")
    return first, last


if HAS_CONVERTERS:
    Price = Annotated[Decimal, Was(int, convert=lambda cents: Decimal(cents) / 100)]
    Name = Annotated[str, Removed(into=("first", "last"), convert=split)]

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
    number = 0
    with Client(timeout=60) as client:
        while not Path("stop").exists():
            key = f"{name}/{number}"
            try:
                assert client.call_once(name, Hotel.book, name, ANN, ANN.price) == ANN
                assert client.call(Hotel.book, key, ANN, ANN.price) == ANN
                print("booked", key, flush=True)
                number += 1
                assert client.call(Hotel.price_of, key) == ANN.price
            except (PausedError, VersionError) as error:
                print("refused with", type(error).__name__, flush=True)
                time.sleep(0.2)


if __name__ == "__main__":
    book_until_stopped(sys.argv[1])
