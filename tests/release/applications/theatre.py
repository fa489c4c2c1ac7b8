"""A member whose state a snapshot in format 1 changes, or whose entries fail validation later."""

from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

from pydantic import BaseModel, FutureDatetime
from serving import Probe, serve

from rafthttp import Node, command

# Format 1 compares only the newest items of a field, so these many hide a difference in the first.
ITEMS = 20


@dataclass
class Show:
    seats: int
    left: int = field(init=False)

    def __post_init__(self):
        self.left = self.seats


@dataclass
class Ticket:
    paid: bool = False


class Reminder(BaseModel):
    text: str
    due: FutureDatetime


class Review(BaseModel):
    stars: int


class Theatre(Probe):
    count: int
    numbers: dict[int, int]
    shows: dict[int, Show]
    tickets: dict[int, Ticket]
    tickets_by_user: dict[str, Ticket]
    reminders: list[Reminder]
    reviews: list[Review]

    @command
    def add(self, number: int) -> int:
        self.count += 1
        return self.numbers.setdefault(number, self.count)

    @command
    def sell_seats(self) -> None:
        self.shows = {number: Show(10) for number in range(ITEMS)}
        self.shows[0].left -= 7

    @command
    def issue_tickets(self) -> None:
        for number in range(ITEMS):
            self.tickets[number] = self.tickets_by_user[f"user{number}"] = Ticket()

    @command
    def pay(self) -> None:
        if self.tickets:
            self.tickets[0].paid = True

    @command
    def remind(self, reminder: Reminder) -> None:
        self.reminders.append(reminder)

    @command
    def review(self, review: Review) -> None:
        self.reviews.append(review)


node = Node(Theatre)


async def write(number):
    return {"numbers": await node.call_once(f"add/{number}", Theatre.add, number)}


async def call(name):
    await node.call(getattr(Theatre, name))


async def remind(seconds):
    """Returns when the reminder is due, or None if that was before the command was applied."""
    due = datetime.now(UTC) + timedelta(seconds=seconds)
    try:
        await node.call(Theatre.remind, Reminder(text="curtain", due=due))
    except (TypeError, ValueError):
        if datetime.now(UTC) < due:
            raise
        return None
    return due.isoformat()


async def review(stars):
    await node.call(Theatre.review, Review(stars=stars))


serve(node, write, call, remind, review)
