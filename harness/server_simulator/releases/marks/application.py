"""The application whose state changes its shape, as a user would write each release of it."""

import dataclasses
import random
from decimal import Decimal
from typing import Any, Final

from harness.server_simulator.releases.marks.bookings import add_bookings
from harness.server_simulator.releases.marks.programs import OnApplied, Program
from rafthttp import StateMachine, command, migration

UNLUCKY_SERVER: Final = "a"
"""A migration with the flaw `raises on one` raises here."""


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
    # All four commands have the same body. Otherwise deleting the marks would edit one.
    def store(arguments: dict[str, Any]) -> int:
        shop = arguments["self"]
        number = arguments["number"]
        customer = arguments[program.name("name")]
        price = arguments["price"]
        fax = [arguments["fax"]] if program.has_fax else []
        orders = getattr(shop, program.name("items"))
        orders[number] = order_class(customer, price, *fax)
        shop.total += price
        if program.has("index", shop.entry.version):
            shop.by_customer.setdefault(customer, []).append(number)
        on_applied(number, shop.entry)
        return int(price)

    if program.has_fax:

        def add(self, number, name, price, fax=""):  # type: ignore[no-untyped-def] # see below
            return store(locals())

        def place(self, number, customer, price, fax=""):  # type: ignore[no-untyped-def] # below
            return store(locals())

    else:

        def add(self, number, name, price):  # type: ignore[no-untyped-def,misc] # see below
            return store(locals())

        def place(self, number, customer, price):  # type: ignore[no-untyped-def,misc] # below
            return store(locals())

    function: Any = place if program.has("rename") else add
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
