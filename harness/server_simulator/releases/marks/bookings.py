"""The part of the application whose values move or are converted: bookings and payments."""

from collections.abc import Callable
from decimal import Decimal
from typing import Annotated, Any, Final

import pydantic

from harness.server_simulator.releases.marks.programs import OnApplied, Program
from rafthttp import Removed, Was, command

REMIND: Final = "remind"
"""The name of the task that each booking has."""
_DELAYS_SECONDS: Final = (0.0, 1.0, 3.0)


def delay_of(number: int) -> float:
    """Return how many seconds the task of a request waits."""
    return _DELAYS_SECONDS[number % len(_DELAYS_SECONDS)]


def _to_euros(cents: int) -> Decimal:
    return Decimal(cents) / 100


def _split(guest: str) -> tuple[str, str]:
    first, _, last = guest.partition(" ")
    return first, last


def _fee_type(program: Program) -> Any:
    if program.marks("unit"):
        return Annotated[Decimal, Was(int, convert=_to_euros, version=program.version_of("unit"))]
    return Decimal if program.has("unit") else int


def _booking_class(program: Program) -> Any:
    if program.marks("split"):
        splitting = Removed(
            into=("first", "last"), convert=_split, version=program.version_of("split")
        )

    class Booking(pydantic.BaseModel):
        number: int
        fee: _fee_type(program)
        if program.marks("split"):
            guest: Annotated[str, splitting] = ""
        if program.has("split"):
            first: str = ""
            last: str = ""
        else:
            guest: str = ""
        if program.marks("move"):
            room: Annotated[str, Removed(into="suite")] = ""
        if program.has("move"):
            suite: str = ""
        else:
            room: str = ""

    return Booking


def add_bookings(namespace: dict[str, Any], program: Program, on_applied: OnApplied) -> None:
    """Add the fields and the commands to the body of a state machine's class."""
    booking_class = _booking_class(program)
    fee_type = _fee_type(program)

    def book(self: Any, booking: booking_class) -> booking_class:
        stored = booking_class.model_validate(booking.model_dump(exclude_unset=True))
        self.bookings.append(stored)
        self.enqueue(REMIND, stored, stored.fee, delay=delay_of(stored.number))
        on_applied(stored.number, self.entry)
        return stored

    def pay(self: Any, number: int, fee: fee_type) -> fee_type:
        self.payments[number] = fee
        on_applied(number, self.entry)
        return fee

    namespace["__annotations__"]["bookings"] = list[booking_class]
    namespace["__annotations__"]["payments"] = dict[int, fee_type]
    namespace["book"] = command(book)
    namespace["pay"] = command(pay)


def booking_class_of(shop: Any) -> Any:
    """Return the model of a state machine's class."""
    return shop.book.__annotations__["booking"]


def reminder_task(program: Program, shop: Any, on_run: Callable[[Any, Any, str], None]) -> Any:
    """Return the task. `on_run` gets its arguments, and the room in which it finds the guest."""

    async def remind(booking: booking_class_of(shop), fee: _fee_type(program)) -> None:
        if program.marks("move"):  # a task that names the earlier attribute gets its value
            on_run(booking, fee, booking.room + booking.suite)
        else:
            on_run(booking, fee, booking.suite if program.has("move") else booking.room)

    return remind
