"""Commands and queries as the authors of web applications write them."""

import copy
import functools
import hashlib
import heapq
import hmac
import logging
import random
import time
from collections import Counter, defaultdict, deque
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from enum import StrEnum
from typing import Any, ClassVar, Literal, NamedTuple, TypedDict
from uuid import UUID, uuid4, uuid5

from pydantic import BaseModel, Field

from rafthttp import StateMachine, command, query

log = logging.getLogger(__name__)


class Status(StrEnum):
    NEW = "new"
    PAID = "paid"
    CANCELLED = "cancelled"


class Line(BaseModel):
    sku: str
    count: int = 1


class OrderIn(BaseModel):
    user: str
    lines: list[Line]
    coupon: str | None = None


class Order(OrderIn):
    id: UUID = Field(default_factory=uuid4)
    created_at: datetime = Field(default_factory=lambda: datetime.now(UTC))
    status: Status = Status.NEW


@dataclass
class User:
    email: str
    cents: int = 0
    tags: list[str] = field(default_factory=list)
    seen_at: datetime | None = None

    def masked(self) -> "User":
        other = copy.copy(self)
        other.email = "***"
        return other

    def charge(self, cents: int) -> None:
        if cents > self.cents:
            raise ValueError("too little")
        self.cents -= cents


ORDER = Order(
    id=UUID(int=1), created_at=datetime(2020, 1, 1, tzinfo=UTC), user="a", lines=[Line(sku="a")]
)


def all_or_nothing(method):
    @functools.wraps(method)
    def run(self, *args, **kwargs):
        stock = dict(self.stock)
        try:
            return method(self, *args, **kwargs)
        except Exception:
            self.stock = stock
            raise

    return run


def logs_failures(method):
    @functools.wraps(method)
    def run(self, *args, **kwargs):
        try:
            return method(self, *args, **kwargs)
        except Exception:
            log.info("%s has failed", method.__name__)
            raise
        finally:
            log.debug("%s has ended", method.__name__)

    return run


def check_lines(stock: dict[str, int], lines: list[Line]) -> None:
    for line in lines:
        if stock.get(line.sku, 0) < line.count or line.sku not in stock:
            raise ValueError(line.sku)


def mask(user: User) -> User:
    user.email = "***"
    return user


def draw_code(rng=None) -> str:
    rng = rng or random.SystemRandom()
    return "".join(rng.choice("abc") for _ in range(6))


class Store(StateMachine):
    stock: dict[str, int] = {"a": 5, "b": 1}
    prices: dict[str, Decimal] = {"a": Decimal(2), "b": Decimal(3)}
    users: dict[str, User] = {"a": User("a", 5, ["b", "a"]), "b": User("b")}
    orders: dict[str, Order] = {"a": ORDER}
    by_user: dict[str, list[str]] = defaultdict(list)
    coupons: dict[str, int] = {"a": 1}
    carts: dict[str, dict[str, int]]
    audit: list[str]
    last_id: int = 0
    timings: ClassVar[list[float]] = []

    def _new_id(self) -> UUID:
        return UUID(int=self.entry.random.getrandbits(128), version=4)

    def _user(self, name: str) -> User:
        user = self.users.get(name)
        if user is None:
            raise LookupError(name)
        return user

    def _record(self, action: str, name: str) -> None:
        if not action:
            raise ValueError("no action")
        self.audit.append(f"{self.entry.time:%F} {action} {name}")

    def _cart(self, name: str, *, create: bool = False) -> dict[str, int]:
        if create and name not in self.carts:
            self.carts[name] = {}
        return self.carts.get(name, {})

    def _tag(self, user: User, tag: str) -> None:
        if tag in user.tags:
            raise ValueError(tag)
        user.tags.append(tag)

    def _check_totals(self) -> None:
        assert len(self.prices) <= len(self.stock)

    @command
    def right_place(self, body: OrderIn) -> Order:
        began = time.perf_counter()
        check_lines(self.stock, body.lines)
        user = self._user(body.user)
        order = Order(id=self._new_id(), created_at=self.entry.time, **body.model_dump())
        for line in body.lines:
            self.stock[line.sku] -= line.count
            user.cents -= int(self.prices[line.sku] * line.count)
        self.orders[str(order.id)] = order
        self.by_user[body.user].append(str(order.id))
        self._record("place", body.user)
        self.enqueue("ship", order.id)
        log.info("placed %s in %.3f s", order.id, time.perf_counter() - began)
        return order

    @command
    def right_sum_up_first(self, lines: list[Line]) -> None:
        needed = Counter()
        for line in lines:
            needed[line.sku] += line.count
        short = {sku: count for sku, count in needed.items() if self.stock[sku] < count}
        if short:
            raise ValueError(short)
        for line in lines:
            self.stock[line.sku] -= line.count

    @command
    def right_first_of_the_checked(self, lines: list[Line]) -> None:
        check_lines(self.stock, lines)
        if lines:
            self.audit.append("sample")
            self.stock[lines[0].sku] -= 1

    @command
    def right_invariant_after_a_return(self, name: str) -> bool:
        if name not in self.users:
            return False
        self.last_id += 1
        assert self.last_id > 0
        return True

    @command
    def right_inner_check(self, skus: list[str]) -> None:
        def check():
            if set(skus) - set(self.stock):
                raise LookupError

        check()
        for sku in skus:
            self.stock[sku] += 1

    @command
    def right_cancel(self, key: str) -> None:
        order = self.orders[key]
        if order.status is Status.CANCELLED:
            raise ValueError("already cancelled")
        order.status = Status.CANCELLED
        for line in order.lines:
            self.stock[line.sku] += line.count
        self._user(order.user).cents += 1
        self._check_totals()

    @command
    def right_all_cases(self, key: str, status: Status) -> None:
        order = self.orders[key]
        order.status = status
        if status == Status.NEW:
            self.last_id += 1
        elif status in (Status.PAID, Status.CANCELLED):
            self.enqueue("mail", key)
        else:
            raise ValueError(status)

    @command
    def right_all_literals(self, name: str, action: Literal["add", "reset"]) -> None:
        user = self._user(name)
        self.audit.append(action)
        match action:
            case "add":
                user.cents += 1
            case "reset":
                user.cents = 0
            case _:
                raise ValueError(action)

    @command
    def right_on_purpose_empty_cart(self, name: str, sku: str) -> None:
        if name not in self.carts:
            self.carts[name] = {}
        if sku not in self.stock:
            raise LookupError(sku)
        self.carts[name][sku] = 1

    @command
    def right_default_of_a_field(self, name: str, key: str) -> None:
        self.audit.append("listed")
        self.by_user[name].append(key)

    @command
    def right_create_and_fill(self, name: str, lines: list[Line]) -> dict[str, int]:
        self.carts[name] = {line.sku: 0 for line in lines}
        for line in lines:
            self.carts[name][line.sku] += line.count
        return self.carts[name]

    @command
    def right_undo_with_a_copy(self, lines: list[Line]) -> None:
        saved = copy.deepcopy(vars(self))
        try:
            for line in lines:
                self.stock[line.sku] -= line.count
        except KeyError:
            vars(self).update(saved)
            raise

    @command
    @all_or_nothing
    def right_undo_in_a_decorator(self, lines: list[Line]) -> None:
        for line in lines:
            self.stock[line.sku] -= line.count

    @command
    @logs_failures
    def wrong_under_a_decorator_that_only_logs(self, lines: list[Line]) -> None:
        for line in lines:
            self.stock[line.sku] -= line.count

    @command
    def right_undo_in_finally(self, lines: list[Line]) -> None:
        saved, is_done = dict(self.stock), False
        try:
            for line in lines:
                self.stock[line.sku] -= line.count
            is_done = True
        finally:
            if not is_done:
                self.stock = saved

    @command
    def right_suppress(self, name: str) -> None:
        self.audit.append("remove")
        with suppress(KeyError):
            del self.coupons[name]

    @command
    def right_report_each_row(self, rows: dict[str, int]) -> dict[str, str]:
        errors = {}
        for name, cents in rows.items():
            try:
                self.users[name].charge(cents)
            except (KeyError, ValueError) as error:
                errors[name] = str(error)
                continue
            self.audit.append(name)
        return errors

    @command
    def right_pop_if_there(self, code: str) -> int:
        count = self.coupons.pop(code) if code in self.coupons else None
        if count is None:
            raise LookupError(code)
        return count

    @command
    def right_note_before_the_pop(self, code: str) -> None:
        existed = code in self.coupons
        self.coupons.pop(code, None)
        if not existed:
            raise LookupError(code)

    @command
    def right_tag_a_new_user(self, name: str, tag: str) -> None:
        self.users[name] = User(name)
        self._tag(self.users[name], tag)

    @command
    def right_tag_a_new_user_in_a_variable(self, name: str, tag: str) -> None:
        user = self.users[name] = User(name)
        self._tag(user, tag)

    @command
    def wrong_tag_last(self, name: str, tag: str) -> None:
        self.users[name].cents += 1
        self._tag(self.users[name], tag)

    @command
    def right_compare_sizes(self, name: str, tag: str) -> None:
        user = self.users[name]
        before = len(user.tags)
        kept = [one for one in user.tags if one != tag]
        user.tags = kept
        if len(user.tags) == before:
            raise LookupError(tag)

    @command
    def right_count_the_changes(self, name: str) -> int:
        changed = 0
        for order in self.orders.values():
            if order.user == name:
                order.status = Status.CANCELLED
                changed += 1
        if changed == 0:
            raise LookupError(name)
        return changed

    @command
    def right_one_match_without_break(self, key: str, sku: str, count: int) -> None:
        for line in self.orders[key].lines:
            if line.sku == sku:
                if line.count < count:
                    raise ValueError(count)
                line.count -= count

    @command
    def right_skip_the_others(self, key: str, sku: str, count: int) -> None:
        for line in self.orders[key].lines:
            if line.sku != sku:
                continue
            if line.count < count:
                raise ValueError(count)
            line.count -= count

    @command
    def right_charge_first(self, name: str, sku: str) -> None:
        price = self.prices[sku]
        self._user(name).charge(int(price))
        self.stock[sku] -= 1
        self._record("buy", name)

    @command
    def right_check_then_two_helpers(self, first: str, second: str, cents: int) -> None:
        if first == second or min(self._user(first).cents, self._user(second).cents) < cents:
            raise ValueError(cents)
        self._user(first).charge(cents)
        self._user(second).charge(cents)

    @command
    def right_change_the_argument(self, body: OrderIn) -> None:
        body.user = body.user.strip()
        body.lines.sort(key=lambda line: line.sku)
        if not body.lines:
            raise ValueError("empty")
        self.audit.append(body.user)

    @command
    def right_replace(self, name: str, cents: int) -> None:
        user = replace(self.users[name])
        user.cents -= cents
        if user.cents < 0:
            raise ValueError(cents)
        self.users[name] = user

    @command
    def right_but_refused_pass_the_generator(self, name: str) -> str:
        code = draw_code(self.entry.random)
        self.coupons[code] = 1
        return f"{uuid5(UUID(int=1), name)} {hashlib.sha256(code.encode()).hexdigest()}"

    @command
    def right_but_refused_overwrite_the_factories(self, body: OrderIn) -> None:
        order = Order(**body.model_dump())
        order.id = self._new_id()
        order.created_at = self.entry.time
        self.orders[body.user] = order

    @command
    def right_but_refused_copy_of_a_stored_order(self, key: str, status: Status) -> Order:
        fields = self.orders[key].model_dump()
        self.orders[key] = Order(**{**fields, "status": status})
        return Order.model_validate(self.orders[key].model_dump() | {"coupon": None})

    @command
    def right_but_refused_fields_in_a_dictionary(self, body: OrderIn) -> None:
        fields = body.model_dump()
        fields.update(id=self._new_id(), created_at=self.entry.time)
        self.orders[body.user] = Order(**fields)

    @command
    def right_but_refused_validate_and_drop(self, body: OrderIn) -> None:
        Order(**body.model_dump())
        self.audit.append(body.user)

    @command
    def right_time_or_that_of_the_entry(self, name: str, at: datetime | None = None) -> None:
        self.users[name].seen_at = at or self.entry.time

    @query
    def right_masked_copies(self) -> list[User]:
        return [user.masked() for user in self.users.values()]

    @query
    def right_mask_a_copy(self, name: str, is_admin: bool) -> User:
        user = self.users[name]
        if not is_admin:
            user = copy.deepcopy(user)
        if not is_admin:
            mask(user)
        return user

    @query
    def right_rows(self) -> list[dict[str, Any]]:
        rows = [asdict(user) for user in self.users.values()]
        for rank, row in enumerate(rows):
            row["rank"] = rank
            del row["email"]
        return rows

    @query
    def right_look_at_cart(self, name: str) -> dict[str, int]:
        return self._cart(name)

    @query
    def right_with_a_total(self) -> list[User]:
        users = list(self.users.values())
        users.append(User("total"))
        users[-1].cents = sum(user.cents for user in users)
        return users

    @query
    def right_replace_each_item(self) -> list[User]:
        users = list(self.users.values())
        for position, user in enumerate(users):
            users[position] = replace(user)
        for user in users:
            user.email = "***"
        return users

    @query
    def right_heap_of_a_copy(self) -> int:
        counts = list(self.stock.values())
        heapq.heapify(counts)
        self.timings.append(time.time())
        return heapq.heappop(counts)

    @query
    def right_merge(self, name: str) -> list[str]:
        tags = self.users[name].tags + ["all"]
        tags.sort()
        total = self.last_id
        total += 1
        return tags[:total]

    @query
    def right_groups(self) -> dict[str, list[Order]]:
        groups = defaultdict(list)
        for order in sorted(self.orders.values(), key=lambda order: order.created_at):
            groups[order.user].append(order)
        for orders in groups.values():
            orders.reverse()
        return dict(groups)

    @command
    def wrong_varying_factory(self, body: OrderIn) -> UUID:
        order = Order(**body.model_dump())
        self.orders[str(order.id)] = order
        return order.id

    @command
    def wrong_varying_clock_in_one_case(self, name: str, is_quiet: bool) -> None:
        if is_quiet:
            return
        self.users[name].seen_at = datetime.now(UTC)

    @command
    def wrong_varying_clock_after_checks(self, name: str, cents: int, note: str) -> None:
        if cents <= 0 or not note:
            raise ValueError(cents)
        if name not in self.users:
            raise LookupError(name)
        self.enqueue("mail", name, time.time())

    @command
    def wrong_varying_clock_after_a_repeat(self, name: str) -> str:
        if self.users.get(name):
            return name
        self.users[name] = User(name, seen_at=datetime.now(UTC))
        return name

    @command
    def wrong_varying_clock_after_a_helper(self, name: str, body: OrderIn) -> None:
        if self._user(name).tags:
            raise ValueError(name)
        if body.coupon:
            return
        self.audit.append(str(time.time()))

    @command
    def wrong_varying_default_generator(self) -> None:
        self.coupons[draw_code()] = 1

    @command
    def wrong_take_line_by_line(self, body: OrderIn) -> None:
        for line in body.lines:
            if self.stock.get(line.sku, 0) < line.count:
                raise ValueError(line.sku)
            self.stock[line.sku] = self.stock.get(line.sku, 0) - line.count

    @command
    def wrong_numbered_rows(self, lines: list[Line]) -> None:
        for number, line in enumerate(lines):
            if line.count < 1:
                raise ValueError(f"row {number}")
            self.stock[line.sku] = line.count

    @command
    def wrong_coupon_last(self, body: OrderIn) -> None:
        self._user(body.user).cents -= 1
        if body.coupon and body.coupon not in self.coupons:
            raise LookupError(body.coupon)

    @command
    def wrong_charge_last(self, name: str, sku: str, cents: int) -> None:
        user = self._user(name)
        if self.stock[sku] < 1:
            raise ValueError(sku)
        self.stock[sku] -= 1
        user.charge(cents)

    @command
    def wrong_balance_after(self, name: str, cents: int) -> None:
        if cents <= 0:
            raise ValueError(cents)
        user = self._user(name)
        user.cents -= cents
        if user.cents < 0:
            raise ValueError("overdrawn")

    @command
    def wrong_check_the_second_user_last(self, first: str, second: str) -> None:
        giver, taker = self.users[first], self.users[second]
        giver.cents -= 1
        if not taker.tags:
            raise ValueError(second)

    @command
    def wrong_number_first(self, name: str) -> int:
        self.last_id += 1
        if name in self.users:
            raise ValueError(name)
        return self.last_id

    @command
    def wrong_unknown_action(self, name: str, action: str) -> None:
        self._user(name).cents += 1
        if action == "a":
            self.last_id += 1
        elif action == "b":
            self.last_id -= 1
        else:
            raise ValueError(action)

    @command
    def wrong_limit_after(self, name: str, tag: str) -> None:
        user = self._user(name)
        user.tags.append(tag)
        if len(user.tags) > 2:
            raise ValueError("too many")

    @command
    def wrong_stamp_and_status(self, key: str) -> None:
        order = self.orders[key]
        order.created_at = self.entry.time
        order.status = Status.PAID
        if order.coupon is None:
            raise ValueError(key)

    @query
    def wrong_mask_in_a_helper(self) -> list[User]:
        return [mask(user) for user in self.users.values()]

    @query
    def wrong_last_seen(self, name: str) -> User:
        user = self._user(name)
        user.seen_at = self.entry.time
        return user

    @query
    def wrong_create_cart(self, name: str) -> dict[str, int]:
        return self._cart(name, create=True)

    @query
    def wrong_sort_unless_filtered(self, name: str, prefix: str) -> list[str]:
        tags = self.users[name].tags
        if prefix == "z":
            tags = [tag for tag in tags if tag.startswith(prefix)]
        tags.sort()
        return tags

    @query
    def wrong_ranks(self) -> list[User]:
        users = sorted(self.users.values(), key=lambda user: user.cents)
        for rank, user in enumerate(users):
            user.cents = rank
        return users


class Lease(NamedTuple):
    owner: str
    until: datetime


@dataclass
class Bucket:
    tokens: float
    at: datetime


class Profile(TypedDict):
    name: str
    secret: str


LONG_AGO = datetime(2020, 1, 1, tzinfo=UTC)
FAR_AHEAD = datetime(2999, 1, 1, tzinfo=UTC)


class Limits(StateMachine):
    version = 2
    oldest = 1

    leases: dict[str, Lease] = {"a": Lease("a", LONG_AGO), "b": Lease("b", FAR_AHEAD)}
    hits: dict[str, deque[datetime]] = {"a": deque([LONG_AGO, FAR_AHEAD, FAR_AHEAD])}
    buckets: dict[str, Bucket] = {"a": Bucket(-1e12, LONG_AGO)}
    profiles: dict[str, Profile] = {"a": Profile(name="a", secret="a")}
    failures: Counter[str]
    locked: list[str]
    cents: dict[str, int] = {"a": 5, "b": 1}

    def _expire(self, now: datetime) -> None:
        for name in [name for name, lease in self.leases.items() if lease.until < now]:
            del self.leases[name]

    def _reject(self, name: str) -> None:
        raise PermissionError(name)

    @command
    def right_on_purpose_expire_in_a_loop(self, name: str, owner: str) -> None:
        now = self.entry.time
        for key, lease in list(self.leases.items()):
            if lease.until < now:
                del self.leases[key]
        if name in self.leases:
            raise ValueError("held")
        self.leases[name] = Lease(owner, now + timedelta(seconds=30))

    @command
    def right_on_purpose_expire_in_a_helper(self, name: str, owner: str) -> None:
        self._expire(self.entry.time)
        if name in self.leases:
            raise ValueError("held")
        self.leases[name] = Lease(owner, FAR_AHEAD)

    @command
    def right_on_purpose_sliding_window(self, name: str, limit: int) -> None:
        hits = self.hits.setdefault(name, deque())
        cutoff = self.entry.time - timedelta(minutes=1)
        while hits and hits[0] < cutoff:
            hits.popleft()
        if len(hits) >= limit:
            raise PermissionError("too many requests")
        hits.append(self.entry.time)

    @command
    def right_on_purpose_token_bucket(self, name: str) -> None:
        bucket = self.buckets[name]
        elapsed = (self.entry.time - bucket.at).total_seconds()
        bucket.tokens = min(10, bucket.tokens + elapsed)
        bucket.at = self.entry.time
        if bucket.tokens < 1:
            raise PermissionError("too many requests")
        bucket.tokens -= 1

    @command
    def right_on_purpose_lock_out(self, name: str, secret: str) -> None:
        if not hmac.compare_digest(self.profiles[name]["secret"], secret):
            self.failures[name] += 1
            if self.failures[name] >= 3:
                self.locked.append(name)
                raise PermissionError("locked")
            self._reject(name)
        del self.failures[name]

    @command
    def right_corrected_in_a_later_version(self, source: str, target: str, cents: int) -> None:
        if self.entry.version >= 2 and self.cents[source] < cents:
            raise ValueError(cents)
        self.cents[source] -= cents
        if self.cents[source] < 0:
            raise ValueError(cents)
        self.cents[target] = cents

    @command
    def right_earlier_rule_in_a_branch(self, source: str, target: str) -> None:
        if self.entry.version < 2:
            self.cents[source] -= 1
            self.cents[target] += 1
            return
        self.cents[source], self.cents[target] = self.cents[source] - 1, self.cents[target] + 1

    @query
    def right_public_profile(self, name: str) -> dict[str, str]:
        profile = {**self.profiles[name]}
        profile.pop("secret")
        return profile

    @command
    def wrong_lease_first(self, name: str, owner: str) -> None:
        self.leases[name] = Lease(owner, self.entry.time + timedelta(seconds=30))
        if owner not in self.profiles:
            raise LookupError(owner)

    @query
    def wrong_public_profile(self, name: str) -> Profile:
        profile = self.profiles[name]
        del profile["secret"]
        return profile

    @query
    def wrong_expire(self) -> int:
        self._expire(self.entry.time)
        return len(self.leases)
