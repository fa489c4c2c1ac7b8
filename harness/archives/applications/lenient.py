"""Values that only a cluster that began with format 1 can have."""

from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

from pydantic import BaseModel

from harness.archives.applications.common import DATA, InProcess, restore_if_lost, serving
from harness.waiting import TIMEOUT_SECONDS
from rafthttp import Node, StateMachine, command


class Name(str):
    __slots__ = ()


@dataclass
class Unnamed:
    """No annotation names this class. Format 1 can store it, and format 2 cannot."""

    text: str


@dataclass
class Guest:
    name: str
    friends: list[str] = field(default_factory=list)


class Review(BaseModel):
    stars: int


class Party(StateMachine):
    host: str
    guests: dict[str, Guest]
    extra: dict[str, Any]
    reviews: list[Review]
    additions: int

    @command
    def invite(self, name: str) -> None:
        self.host = Name(name)
        self.guests[name] = Guest(Name(name), [Name("friend")])

    @command
    def set_extra(self, is_odd: bool) -> None:
        self.extra["value"] = Unnamed("odd") if is_odd else "plain"

    @command
    def review(self, review: Review) -> None:
        self.reviews.append(review)

    @command
    def add(self) -> int:
        self.additions += 1
        return self.additions


@asynccontextmanager
async def open_data(_actions):
    await restore_if_lost()
    async with serving(Node(Party, data_dir=DATA, timeout=TIMEOUT_SECONDS)) as node:
        yield Opened(node)


class Opened(InProcess):
    async def try_snapshot(self):
        """Return why a snapshot fails, or None."""
        try:
            await self.snapshot()
        except Exception as error:  # noqa: BLE001 - the test compares it
            return str(error)
        return None

    async def correct(self):
        await self.node.call(Party.set_extra, False)

    async def read(self):
        """Return texts without their classes: a snapshot stores a subclass as its base class."""
        party = await self.node.read()
        guests = {key: [guest.name, *guest.friends] for key, guest in party.guests.items()}
        reviews = [review.stars for review in party.reviews]
        return {
            "host": party.host,
            "guests": guests,
            "extra": repr(party.extra),
            "reviews": reviews,
        }

    async def add(self):
        return await self.node.call(Party.add)

    async def finish(self):
        return await self.read()
