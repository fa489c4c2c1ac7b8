"""The application whose state changes its shape, as a user would write each release of it."""

import dataclasses
import random
from collections.abc import Callable, Collection
from dataclasses import dataclass, replace
from decimal import Decimal
from typing import Annotated, Any, Final, TypeAlias

from harness.server_simulator.releases.marks.bookings import add_bookings
from rafthttp import Removed, Renamed, StateMachine, Was, command, migration
from rafthttp.state.machine import Entry

CHANGES: Final = ("rename", "remove", "retype", "index", "delete", "split", "unit", "move")
"""What a release may change:

- `rename`: the field `items`, the attribute and argument `name`, and the command `add`.
- `remove`: the field `coupons`, the attribute and argument `fax`, and the command `add_coupon`.
- `retype`: the field `total`, and the attribute and argument `price`, from `int` to `Decimal`.
- `index`: a migration fills the new field `by_customer`.
- `delete`: the command `add_tip` is gone, without a mark.
- `split`: a converter splits the attribute `guest` of a booking into `first` and `last`.
- `unit`: a converter turns each fee from cents into euros, also bare arguments and results.
- `move`: a migration moves the attribute `room` of a booking to `suite`. No mark declares that.
"""
CONVERTED: Final = frozenset({"split", "unit"})
"""These changes have a converter."""
RESHAPING: Final = CONVERTED | {"move"}
"""These changes concern `bookings`. Those that a value has had are its *shape*."""
MIGRATED: Final = frozenset({"retype", "index", "move"})
"""These changes have a migration."""
TRIED: Final = MIGRATED | CONVERTED | {"remove"}
"""These changes need a trial."""

FLAWS: Final = ("raises", "raises on one", "random", "set order", "forgets")
"""What a migration may do wrong. The last leaves the prices of orders unconverted."""
UNLUCKY_SERVER: Final = "a"
"""A migration with the flaw `raises on one` raises here."""

OnApplied: TypeAlias = Callable[[int, Entry], None]
"""Gets the number of each command that a copy applies."""


@dataclass(frozen=True)
class Program:
    """One release.

    Attributes:
        changes: those of each version, from version 2 on.
        clean_version: the marks and migrations up to this version are deleted.
        flaw: of the last migration.
        has_bookings: whether it has `bookings`. A run that changes none is quicker without them.
        oldest: the last version that was deployed during a pause. No `back` leads behind it.
    """

    changes: tuple[tuple[str, ...], ...] = ()
    clean_version: int = 1
    flaw: str = ""
    has_bookings: bool = False
    oldest: int = 1

    @property
    def version(self) -> int:
        """The version of the class."""
        return len(self.changes) + 1

    def changed(self, changes: Collection[str]) -> "Program":
        """Return the release with the next version."""
        return replace(self, changes=(*self.changes, tuple(changes)))

    def cleaned(self) -> "Program":
        """Return the release that deletes all marks."""
        return replace(self, clean_version=self.version)

    def earlier(self, version: int) -> "Program":
        """Return the release of an earlier version, with all its marks."""
        return Program(self.changes[: version - 1], has_bookings=self.has_bookings)

    def shape(self, version: int | None = None) -> frozenset[str]:
        """Return the shape of bookings under a version, by default the program's own."""
        return RESHAPING & self.between(1, version or self.version)

    def between(self, earlier: int, later: int) -> set[str]:
        """Return the changes that lead from one version to another."""
        return {change for group in self.changes[earlier - 1 : later - 1] for change in group}

    def has(self, change: str, version: int | None = None) -> bool:
        """Return whether a change is made under a version, by default the program's own."""
        return change in self.between(1, version or self.version)

    def marks(self, change: str) -> bool:
        """Return whether the program has the marks of a change."""
        return change in self.between(self.clean_version, self.version)

    def has_back(self, change: str) -> bool:
        """Return whether the converter of a change has a way back."""
        return not self.has(change, self.oldest)

    def migrations(self, last_version: int) -> list[int]:
        """Return the versions up to one that have, or have had, a migration."""
        versions = range(2, last_version + 1)
        return [version for version in versions if MIGRATED & self.between(version - 1, version)]

    @property
    def has_fax(self) -> bool:
        """Whether the program still has the parts that `remove` concerns."""
        return self.marks("remove") or not self.has("remove")

    def name(self, earlier: str) -> str:
        """Return the present name of a part that `rename` concerns."""
        names = {"items": "orders", "name": "customer", "add": "place"}
        return names[earlier] if self.has("rename") else earlier

    def renamed(self, kind: Any, earlier: str) -> Any:
        """Return the annotation of a part that `rename` concerns."""
        return Annotated[kind, Renamed(earlier)] if self.marks("rename") else kind

    def removed(self, kind: Any) -> Any:
        """Return the annotation of a part that `remove` concerns."""
        return Annotated[kind, Removed] if self.marks("remove") else kind

    @property
    def money(self) -> Any:
        """The annotation of the parts that `retype` concerns."""
        if self.marks("retype"):
            return Annotated[Decimal, Was(int)]
        return Decimal if self.has("retype") else int


def shop_class(program: Program, server: str, on_applied: OnApplied) -> Any:
    """Return the `StateMachine` that one process of a server imports."""
    order_class = _order_class(program)
    orders: Any = dict[int, order_class]  # type: ignore[valid-type] # made at run time
    fields = {
        program.name("items"): program.renamed(orders, "items"),
        "total": program.money,
        "tips": list[int],
        "stamps": list[tuple[int, int]],
    }
    namespace = {
        "__annotations__": fields,
        "__module__": __name__,
        "version": program.version,
        "oldest": program.oldest,
        "total": Decimal(0) if program.has("retype") else 0,
        program.name("add"): _order_command(program, order_class, on_applied),
    }

    def add_coupon(self: Any, number: int) -> None:
        self.coupons.append(number)
        on_applied(number, self.entry)

    def add_tip(self: Any, number: int) -> None:
        self.tips.append(number)
        on_applied(number, self.entry)

    if program.has_fax:
        fields["coupons"] = program.removed(list[int])
        namespace["add_coupon"] = command(removed=program.has("remove"))(add_coupon)
    if program.has("index"):
        fields["by_customer"] = dict[str, list[int]]
    if not program.has("delete"):
        namespace["add_tip"] = command(add_tip)
    if program.has_bookings:
        add_bookings(namespace, program, on_applied)
    deleted = program.migrations(program.clean_version)
    for version in program.migrations(program.version)[len(deleted) :]:
        namespace[f"to_version_{version}"] = _migration(program, version, server)
    options = {"migrated": deleted[-1]} if deleted else {}
    return type("Shop", (StateMachine,), namespace, **options)


def _order_class(program: Program) -> type:
    attributes: list[Any] = [
        (program.name("name"), program.renamed(str, "name")),
        ("price", program.money),
    ]
    if program.has_fax:
        attributes.append(("fax", program.removed(str), dataclasses.field(default="")))
    return dataclasses.make_dataclass("Order", attributes, namespace={"__module__": __name__})


def _order_command(program: Program, order_class: type, on_applied: OnApplied) -> Any:
    def store(shop: Any, number: int, customer: str, price: Any, *fax: str) -> int:
        orders = getattr(shop, program.name("items"))
        orders[number] = order_class(customer, price, *fax)
        shop.total += price
        if program.has("index", shop.entry.version):
            shop.by_customer.setdefault(customer, []).append(number)
        on_applied(number, shop.entry)
        return int(price)

    def add(self, number, name, price, fax=""):  # type: ignore[no-untyped-def] # see below
        return store(self, number, name, price, fax)

    def add_without_fax(self, number, name, price):  # type: ignore[no-untyped-def] # see below
        return store(self, number, name, price)

    def place(self, number, customer, price, fax=""):  # type: ignore[no-untyped-def] # see below
        return store(self, number, customer, price, fax)

    def place_without_fax(self, number, customer, price):  # type: ignore[no-untyped-def] # below
        return store(self, number, customer, price)

    with_fax, without_fax = (
        (place, place_without_fax) if program.has("rename") else (add, add_without_fax)
    )
    function: Any = with_fax if program.has_fax else without_fax
    function.__name__ = program.name("add")
    function.__annotations__ = {
        "number": int,
        program.name("name"): program.renamed(str, "name"),
        "price": program.money,
        "return": int,
    }
    if program.has_fax:
        function.__annotations__["fax"] = program.removed(str)
    return command(name="add")(function) if program.has("rename") else command(function)


def _migration(program: Program, version: int, server: str) -> Any:
    changes = program.between(version - 1, version)
    flaw = program.flaw if version == program.version else ""

    def migrate(self: Any) -> None:
        if "retype" in changes:
            self.total = Decimal(self.total)
        if flaw == "raises" or (flaw == "raises on one" and server == UNLUCKY_SERVER):
            raise ValueError("the migration has a flaw")
        for number, order in getattr(self, program.name("items")).items():
            if "retype" in changes and flaw != "forgets":
                order.price = Decimal(order.price)
            if "index" in changes:
                customer = getattr(order, program.name("name"))
                self.by_customer.setdefault(customer, []).append(number)
        if "move" in changes:
            for booking in self.bookings:
                booking.suite = booking.room
        self.stamps.append((self.entry.version, self.entry.index))
        if flaw == "random":
            self.stamps.append((0, random.getrandbits(48)))
        if flaw == "set order":  # the hashes of these tuples are the same in every run
            self.stamps.extend(iter({(0, 1), (0, 2)}))

    migrate.__name__ = f"to_version_{version}"
    return migration(version=version)(migrate)
