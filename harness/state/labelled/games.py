"""A library, a tracker and a game."""

import enum
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Literal

from pydantic import BaseModel, Field

from rafthttp import StateMachine, command, query


class NotFound(LookupError):
    pass


@dataclass
class Copy:
    title: str
    borrower: str | None = None
    renewals: int = 0


@dataclass
class Reader:
    loans: list[str] = field(default_factory=list)
    fines: int = 0


class Library(StateMachine):
    copies: dict[str, Copy] = {"a": Copy("a", "a", 2), "b": Copy("a"), "c": Copy("b")}
    readers: dict[str, Reader] = {"a": Reader(["a"], 3), "b": Reader()}
    holds: dict[str, list[str]] = {"a": ["b", "a"]}

    def _reader(self, id: str) -> Reader:
        try:
            return self.readers[id]
        except KeyError:
            raise NotFound(id) from None

    @command
    def right_lend_any_copy(self, title: str, id: str) -> str:
        reader = self._reader(id)
        chosen = None
        for code, copy in self.copies.items():
            if copy.title == title and copy.borrower is None:
                copy.borrower = id
                chosen = code
                break
        if chosen is None:
            raise NotFound(title)
        reader.loans.append(chosen)
        return chosen

    @command
    def right_give_back(self, code: str) -> None:
        copy = self.copies[code]
        if copy.borrower is None:
            raise ValueError("not lent")
        self._reader(copy.borrower).loans.remove(code)
        copy.borrower, copy.renewals = None, 0
        if waiting := self.holds.get(copy.title):
            self.enqueue("notify", waiting.pop(0))

    @command
    def right_pay_and_show(self, id: str, cents: int) -> int:
        if cents <= 0:
            raise ValueError("amount")
        self._reader(id).fines -= cents
        return self._reader(id).fines

    @command
    def right_fine_the_borrower(self, code: str) -> None:
        copy = self.copies[code]
        borrower, copy.borrower = copy.borrower, None
        if borrower is not None:
            self._reader(borrower).fines += 5

    @query
    def right_queue_without_me(self, title: str, id: str) -> list[str]:
        queue = self.holds.get(title, []).copy()
        if id in queue:
            queue.remove(id)
        return queue

    @command
    def wrong_lend(self, code: str, id: str) -> None:
        copy = self.copies[code]
        if copy.borrower:
            raise ValueError("lent")
        copy.borrower = id
        self._reader(id).loans.append(code)

    @command
    def wrong_renew_all(self, id: str) -> None:
        for code in self._reader(id).loans + ["b"]:
            self.copies[code].renewals += 1
            if self.copies[code].renewals > 2:
                raise ValueError("too often")

    @query
    def wrong_queue_without_me(self, title: str, id: str) -> list[str]:
        queue = self.holds.get(title, [])
        if id in queue:
            queue.remove(id)
        return queue


class Status(enum.Enum):
    OPEN = "open"
    DONE = "done"


class Ticket(BaseModel):
    title: str = Field(min_length=1)
    points: int = Field(default=1, ge=0)
    status: Status = Status.OPEN
    owner: str | None = None
    tags: list[str] = []


class Comment(BaseModel):
    author: str
    text: str


class TicketPatch(BaseModel):
    title: str | None = None
    owner: str | None = None


def check_title(title: str) -> str:
    if title == "z":
        raise ValueError("bad title")
    return title


class Tracker(StateMachine):
    tickets: dict[int, Ticket] = {1: Ticket(title="a", tags=["b", "a"]), 2: Ticket(title="b")}
    comments: dict[int, list[Comment]] = {1: [], 2: []}
    counts: dict[Status, int] = {Status.OPEN: 2, Status.DONE: 0}
    team: dict[str, int] = {"a": 0, "b": 0}
    last_id: int = 2

    @command
    def right_patch(self, id: int, patch: TicketPatch) -> Ticket:
        if patch.owner is not None and patch.owner not in self.team:
            raise NotFound(patch.owner)
        ticket = self.tickets[id].model_copy(update=patch.model_dump(exclude_none=True))
        check_title(ticket.title)
        self.tickets[id] = ticket
        if patch.owner:
            self.team[patch.owner] += 1
        return ticket

    @command
    def right_move(self, id: int, status: Status) -> None:
        ticket = self.tickets[id]
        self.counts[ticket.status] -= 1
        ticket.status = status
        self.counts[status] += 1

    @command
    def right_comment(self, id: int, author: str, text: str) -> None:
        self.tickets[id].status = Status.OPEN
        self.comments[id].append(Comment(author=author, text=text))

    @command
    def right_import(self, titles: list[str]) -> int:
        tickets = [Ticket(title=check_title(title)) for title in titles]
        for ticket in tickets:
            self.last_id += 1
            self.tickets[self.last_id] = ticket
            self.comments[self.last_id] = []
        return len(tickets)

    @command
    def right_bulk_close(self, ids: list[int]) -> None:
        if unknown := set(ids) - self.tickets.keys():
            raise NotFound(sorted(unknown))
        for id in ids:
            self.tickets[id].status = Status.DONE

    @query
    def right_export(self) -> list[dict]:
        rows = [ticket.model_dump() for ticket in self.tickets.values()]
        for row in rows:
            row.pop("owner")
            row["tags"].sort()
        return rows

    @command
    def wrong_patch(self, id: int, patch: TicketPatch) -> None:
        ticket = self.tickets[id]
        if patch.title is not None:
            ticket.title = patch.title
        if patch.owner is not None:
            if patch.owner not in self.team:
                raise NotFound(patch.owner)
            ticket.owner = patch.owner

    @command
    def wrong_import(self, titles: list[str]) -> None:
        for title in titles:
            ticket = Ticket(title=check_title(title))
            self.last_id += 1
            self.tickets[self.last_id] = ticket

    @command
    def wrong_bulk_delete(self, ids: list[int]) -> None:
        for id in ids:
            del self.tickets[id]

    @command
    def wrong_assign(self, id: int, owner: str) -> None:
        self.tickets[id].owner = owner
        self.team[owner] += 1

    @query
    def wrong_hide_owner(self, id: int) -> Ticket | None:
        if ticket := self.tickets.get(id):
            ticket.owner = "hidden"
        return ticket

    @query
    def wrong_tags(self) -> list[str]:
        tags = self.tickets[1].tags
        for ticket in self.tickets.values():
            tags += ticket.tags[:1]
        return tags


@dataclass
class Wallet:
    cents: int = 0

    def withdraw(self, cents: int) -> None:
        if cents > self.cents:
            raise ValueError("too little")
        self.cents -= cents


class Game(StateMachine):
    wallets: dict[str, Wallet] = {"a": Wallet(5), "b": Wallet(1)}
    items: dict[str, dict[str, int]] = {"a": {"a": 1}, "b": {}}
    coupons: dict[str, int] = {"a": 1, "b": 0}
    board: list[str] = ["a", "", ""]
    moves: int = 1
    hits: dict[str, list[int]] = {"a": [-99, 0, 0, 0]}
    sessions: dict[str, int] = {"a": 0, "b": 10**12}

    def _spend(self, user: str, cents: int) -> bool:
        wallet = self.wallets.get(user)
        if wallet is None or wallet.cents < cents:
            return False
        wallet.cents -= cents
        return True

    @command
    def right_buy(self, user: str, item: str, cents: int) -> None:
        if not self._spend(user, cents):
            raise ValueError("too little")
        bag = self.items.setdefault(user, {})
        bag[item] = bag.get(item, 0) + 1

    @command
    def right_entry_fee(self, users: list[str], cents: int) -> None:
        wallets = [self.wallets[user] for user in dict.fromkeys(users)]
        if any(wallet.cents < cents for wallet in wallets):
            raise ValueError("too little")
        for wallet in wallets:
            wallet.withdraw(cents)

    @command
    def right_gift(self, giver: str, taker: str, cents: int) -> None:
        target = self.wallets[taker]
        self.wallets[giver].withdraw(cents)
        target.cents += cents

    @command
    def right_on_purpose_rate_limit(self, user: str) -> None:
        self.hits[user] = [at for at in self.hits.get(user, []) if at > -60]
        if len(self.hits[user]) >= 3:
            raise PermissionError("too many requests")
        self.hits[user].append(0)

    @command
    def right_on_purpose_drop_expired(self, token: str) -> None:
        now = int(self.entry.time.timestamp())
        if self.sessions[token] < now:
            del self.sessions[token]
            raise PermissionError("expired")
        self.sessions[token] = now + int(timedelta(hours=1).total_seconds())

    @command
    def right_match(self, user: str, action: Literal["earn", "spend", "x"], cents: int) -> None:
        wallet = self.wallets[user]
        match action:
            case "earn":
                wallet.cents += cents
            case "spend":
                wallet.withdraw(cents)
            case _:
                raise ValueError(action)
        self.moves += 1

    @command
    def right_refund_on_failure(self, user: str, code: str, cents: int) -> None:
        wallet = self.wallets[user]
        self.coupons[code] -= 1
        try:
            wallet.withdraw(cents)
        except ValueError:
            self.coupons[code] += 1
            raise

    @query
    def right_totals(self) -> dict[str, int]:
        totals: dict[str, int] = {}
        for bag in self.items.values():
            for item, count in bag.items():
                totals[item] = totals.get(item, 0) + count
        return totals

    @query
    def right_try_move(self, at: int, user: str) -> list[str]:
        board = self.board[:]
        board[at] = user
        return board

    @command
    def wrong_coupon(self, user: str, code: str, cents: int) -> None:
        if not self.coupons.get(code):
            raise ValueError("no such coupon")
        self.coupons[code] -= 1
        self.wallets["a"].withdraw(cents)

    @command
    def wrong_translate(self, giver: str, taker: str, cents: int) -> None:
        try:
            self.wallets[giver].cents -= cents
            self.wallets[taker].cents += cents
        except KeyError as error:
            raise NotFound(str(error)) from None

    @command
    def wrong_hand_over(self, giver: str, taker: str, item: str) -> None:
        count = self.items[giver].pop(item)
        self.items[taker][item] = count

    @query
    def wrong_count_hit(self, user: str) -> bool:
        self.moves += 1
        return user in self.wallets

    @query
    def wrong_can_afford(self, user: str, cents: int) -> bool:
        return self._spend(user, cents)
