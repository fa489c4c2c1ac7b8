"""A shop, bookings, a bank, a chat, auctions and logins."""

import heapq
from collections import Counter, defaultdict, deque
from dataclasses import dataclass, field, replace

from pydantic import BaseModel, Field

from rafthttp import StateMachine, command, query


class OutOfStock(ValueError):
    pass


@dataclass
class Order:
    lines: dict[str, int]
    status: str = "new"
    paid: int = 0

    def ship(self) -> None:
        if self.status != "paid":
            raise ValueError("not paid")
        self.status = "shipped"


class Inventory(StateMachine):
    stock: dict[str, int] = {"a": 5, "b": 1}
    prices: dict[str, int] = {"a": 2, "b": 3}
    orders: dict[str, Order] = {"a": Order({"a": 1}), "b": Order({"b": 1}, "paid")}
    sold: Counter[str]
    next_id: int = 1

    def _take(self, sku: str, count: int) -> None:
        if self.stock.get(sku, 0) < count:
            raise OutOfStock(sku)
        self.stock[sku] = self.stock.get(sku, 0) - count

    @command
    def right_two_passes(self, lines: dict[str, int]) -> None:
        for sku, count in lines.items():
            if self.stock.get(sku, 0) < count or sku not in self.stock:
                raise OutOfStock(sku)
        for sku, count in lines.items():
            self.stock[sku] -= count
            self.sold[sku] += count
        self.enqueue("ship", lines)

    @command
    def right_missing_list(self, lines: dict[str, int]) -> None:
        missing = [sku for sku, count in lines.items() if self.stock[sku] < count]
        if missing:
            raise OutOfStock(missing)
        for sku in lines:
            self.stock[sku] -= lines[sku]

    @command
    def right_take_what_there_is(self, lines: dict[str, int]) -> list[str]:
        skipped = []
        for sku, count in lines.items():
            try:
                self._take(sku, count)
            except OutOfStock:
                skipped.append(sku)
        return skipped

    @command
    def right_on_a_copy(self, lines: dict[str, int]) -> None:
        stock = dict(self.stock)
        for sku, count in lines.items():
            stock[sku] -= count
            if stock[sku] < 0:
                raise OutOfStock(sku)
        self.stock = stock

    @command
    def right_parallel_dicts(self, sku: str, count: int) -> int:
        if sku not in self.stock:
            raise KeyError(sku)
        self.stock[sku] += count
        return self.prices[sku] * count

    @command
    def right_create_then_use(self, sku: str, count: int) -> int:
        if sku not in self.stock:
            self.stock[sku] = 0
            self.prices[sku] = 0
        self.stock[sku] += count
        return self.stock[sku]

    @query
    def right_cheapest(self) -> list[str]:
        skus = list(self.prices)
        skus.sort(key=self.prices.get)
        return skus[:3]

    @command
    def wrong_loop(self, lines: dict[str, int]) -> None:
        for sku, count in lines.items():
            if self.stock.get(sku, 0) < count:
                raise OutOfStock(sku)
            self.stock[sku] = self.stock.get(sku, 0) - count

    @command
    def wrong_helper_in_loop(self, id: str, lines: dict[str, int]) -> None:
        for sku, count in lines.items():
            self._take(sku, count)
        self.orders[id] = Order(lines)

    @command
    def wrong_alias(self, id: str, cents: int) -> None:
        order = self.orders[id]
        order.paid += cents
        if order.paid > 3:
            raise ValueError("overpaid")

    @command
    def wrong_loop_unchecked(self, lines: dict[str, int]) -> None:
        for sku, count in lines.items():
            self.stock[sku] += count

    @query
    def wrong_setdefault(self, sku: str) -> int:
        return self.stock.setdefault(sku, 0)


class Booking(BaseModel):
    guest: str
    nights: int = Field(gt=0)


class Bookings(StateMachine):
    taken: dict[str, str] = {"a": "a", "b": "b"}
    free: list[str] = ["c"]
    waiting: deque[str] = deque(["b", "a"])
    bookings: dict[str, Booking] = {"a": Booking(guest="a", nights=1)}
    history: list[str] = ["b", "a"]

    @command
    def right_book(self, seat: str, user: str) -> None:
        if seat in self.taken:
            raise ValueError(f"{seat} is taken")
        self.taken[seat] = user

    @command
    def right_pop_or_raise(self, seat: str) -> str:
        user = self.taken.pop(seat, None)
        if user is None:
            raise KeyError(seat)
        self.enqueue("refund", user)
        return user

    @command
    def right_translate(self, seat: str) -> None:
        try:
            del self.taken[seat]
        except KeyError:
            raise ValueError("no such booking") from None

    @command
    def right_first_free(self, user: str) -> str:
        for seat in ("a", "b", "c"):
            if seat not in self.taken:
                self.taken[seat] = user
                return seat
        raise ValueError("sold out")

    @command
    def right_for_else(self, user: str) -> None:
        for seat, holder in self.taken.items():
            if holder == user:
                del self.taken[seat]
                break
        else:
            raise LookupError(user)
        self.history.append(user)

    @command
    def right_model_first(self, room: str, guest: str, nights: int) -> None:
        self.bookings[room] = Booking(guest=guest, nights=nights)
        self.history.append(room)

    @command
    def right_model_of_valid_parts(self, room: str, body: Booking) -> Booking:
        self.history.append(room)
        self.bookings[room] = Booking(**body.model_dump())
        return self.bookings[room]

    @command
    def right_setdefault_claim(self, seat: str, user: str) -> None:
        if self.taken.setdefault(seat, user) != user:
            raise ValueError("taken")

    @command
    def wrong_move(self, old: str, new: str) -> None:
        user = self.taken.pop(old)
        if new in self.taken:
            raise ValueError("taken")
        self.taken[new] = user

    @command
    def wrong_two_commands(self, first: str, second: str, user: str) -> None:
        self.right_book(first, user)
        self.right_book(second, user)

    @command
    def wrong_mail_first(self, seat: str, user: str) -> None:
        self.enqueue("confirm", user)
        if seat in self.taken:
            raise ValueError("taken")
        self.taken[seat] = user

    @query
    def wrong_next(self) -> str:
        return self.waiting.popleft()

    @query
    def wrong_sort_alias(self) -> list[str]:
        names = self.history
        names.sort()
        return names


@dataclass
class Account:
    cents: int
    frozen: bool = False


class Bank(StateMachine):
    cents: dict[str, int] = {"a": 5, "b": 1}
    accounts: dict[str, Account] = {"a": Account(5), "b": Account(1, True)}
    spent: defaultdict[str, int]
    journal: list[str]

    def _require(self, name: str) -> None:
        if name not in self.cents:
            raise LookupError(name)

    def _account(self, name: str) -> Account:
        if name not in self.accounts:
            raise LookupError(name)
        return self.accounts[name]

    @command
    def right_require(self, source: str, target: str, n: int) -> None:
        self._require(source)
        self._require(target)
        if self.cents[source] < n:
            raise ValueError("too little")
        self.cents[source] -= n
        self.cents[target] += n
        self.spent[source] += n

    @command
    def right_check_in_loop(self, source: str, target: str, n: int) -> None:
        for name in (source, target):
            if name not in self.cents:
                raise LookupError(name)
        self.cents[source] -= n
        self.cents[target] += n

    @command
    def right_objects_first(self, source: str, target: str, n: int) -> None:
        one, other = self._account(source), self._account(target)
        if one.frozen or other.frozen:
            raise ValueError("frozen")
        one.cents -= n
        other.cents += n

    @command
    def right_undo_by_hand(self, name: str, n: int) -> None:
        self.cents[name] -= n
        if self.cents[name] < 0:
            self.cents[name] += n
            raise ValueError("too little")

    @command
    def right_dispatch(self, name: str, kind: str, n: int) -> None:
        if kind == "a":
            self.cents[name] += n
        elif kind == "b":
            self.cents[name] -= n
        else:
            raise ValueError(kind)

    @command
    def right_invariant(self, source: str, target: str, n: int) -> None:
        if source not in self.cents or target not in self.cents:
            raise LookupError
        before = sum(self.cents.values())
        self.cents[source] -= n
        self.cents[target] += n
        assert sum(self.cents.values()) == before

    @query
    def right_preview(self, name: str, n: int) -> Account:
        account = replace(self.accounts[name])
        account.cents -= n
        return account

    @command
    def wrong_transfer(self, source: str, target: str, n: int) -> None:
        if self.cents[source] < n:
            raise ValueError("too little")
        self.cents[source] -= n
        self.cents[target] += n

    @command
    def wrong_objects(self, source: str, target: str, n: int) -> None:
        self.accounts[source].cents -= n
        self.accounts[target].cents += n

    @command
    def wrong_getter_late(self, source: str, target: str, n: int) -> None:
        self._account(source).cents -= n
        self._account(target).cents += n

    @command
    def wrong_assert(self, name: str, n: int) -> None:
        self.cents[name] -= n
        assert self.cents[name] >= 0, "overdrawn"

    @query
    def wrong_preview(self, name: str, n: int) -> Account:
        account = self.accounts[name]
        account.cents -= n
        return account


@dataclass
class Room:
    members: list[str] = field(default_factory=list)
    messages: list[str] = field(default_factory=list)


class Chat(StateMachine):
    rooms: dict[str, Room] = {"a": Room(["a", "b"], ["x", "y"]), "b": Room()}
    unread: dict[str, list[str]] = {"a": ["x"], "b": []}
    count: int = 0

    @command
    def right_post(self, room: str, user: str, text: str) -> int:
        if user not in self.rooms[room].members:
            raise PermissionError(user)
        self.rooms[room].messages.append(text)
        for member in sorted(self.rooms[room].members):
            self.unread.setdefault(member, []).append(text)
        return len(self.rooms[room].messages)

    @command
    def right_build_then_store(self, name: str, users: list[str]) -> None:
        room = Room()
        for user in users:
            if user not in self.unread:
                raise LookupError(user)
            room.members.append(user)
        self.rooms[name] = room

    @query
    def right_group(self) -> dict[str, list[str]]:
        result = {}
        for name, room in self.rooms.items():
            for member in room.members:
                result.setdefault(member, []).append(name)
        return result

    @query
    def right_latest(self, room: str) -> list[str]:
        messages = self.rooms[room].messages[-20:]
        messages.reverse()
        return messages

    @command
    def wrong_join(self, name: str, user: str) -> None:
        room = self.rooms.setdefault(name, Room())
        room.members.append(user)
        if len(room.members) > 2:
            raise ValueError("full")

    @command
    def wrong_count_first(self, room: str, text: str) -> None:
        self.count += 1
        self.rooms[room].messages.append(text)

    @query
    def wrong_inbox(self, user: str) -> list[str]:
        texts = list(self.unread.get(user, []))
        self.unread[user] = []
        return texts

    @query
    def wrong_trim(self) -> list[Room]:
        rooms = list(self.rooms.values())
        for room in rooms:
            room.messages = room.messages[-1:]
        return rooms


@dataclass
class Lot:
    bids: list[tuple[int, str]]
    closed: bool = False


class Auctions(StateMachine):
    lots: dict[str, Lot] = {"a": Lot([(-2, "a")]), "b": Lot([])}
    held: dict[str, int] = {"a": 2}

    @command
    def right_bid(self, id: str, user: str, cents: int) -> None:
        lot = self.lots.get(id)
        if lot is None or lot.closed:
            raise ValueError("closed")
        if lot.bids and cents <= -lot.bids[0][0]:
            raise ValueError("too low")
        heapq.heappush(lot.bids, (-cents, user))
        self.held[user] = self.held.get(user, 0) + cents

    @command
    def wrong_close(self, id: str) -> str:
        lot = self.lots[id]
        lot.closed = True
        if not lot.bids:
            raise ValueError("no bids")
        return lot.bids[0][1]

    @command
    def wrong_heap(self, id: str, user: str, cents: int) -> None:
        heapq.heappush(self.lots[id].bids, (-cents, user))
        if self.lots[id].bids[0][1] != user:
            raise ValueError("outbid")


class Logins(StateMachine):
    hashes: dict[str, str] = {"a": "a", "b": "b"}
    failures: dict[str, int]
    emails: dict[str, str] = {"a": "a"}
    codes: dict[str, str] = {"a": "a"}

    @command
    def right_count_and_return(self, user: str, hash: str) -> bool:
        if self.failures.get(user, 0) >= 3:
            raise PermissionError("locked")
        if self.hashes.get(user) != hash:
            self.failures[user] = self.failures.get(user, 0) + 1
            return False
        self.failures.pop(user, None)
        return True

    @command
    def right_on_purpose_count_and_raise(self, user: str, hash: str) -> None:
        if self.hashes.get(user) != hash:
            self.failures[user] = self.failures.get(user, 0) + 1
            raise PermissionError("wrong password")

    @command
    def wrong_register(self, user: str, email: str, hash: str) -> None:
        if user in self.hashes:
            raise ValueError("name taken")
        self.hashes[user] = hash
        if email in self.emails:
            raise ValueError("address taken")
        self.emails[email] = user

    @command
    def wrong_reset(self, user: str, code: str, hash: str) -> None:
        self.hashes[user] = hash
        del self.codes[code]
