"""The changes that a release makes to the class `Order`, as source text."""

import ast
from typing import NamedTuple


class Side(NamedTuple):
    """What one release has of a change.

    Attributes:
        attributes: each is a line of the class. The first one is the one that the uses touch.
        given: the keywords with which a caller builds an order.
        other: a second value for the first attribute.
        declarations: what the attributes need above the class.
    """

    attributes: tuple[str, ...]
    given: str
    other: str
    declarations: str = ""

    @property
    def first_value(self):
        """The first value in `given`."""
        return ast.unparse(ast.parse(f"dict({self.given})").body[0].value.keywords[0].value)

    @property
    def names(self):
        """The names of the attributes."""
        return [line.partition(":")[0] for line in self.attributes]


class Change(NamedTuple):
    """One change.

    Attributes:
        old: the active release.
        new: the release that waits for its activation.
        converted: the attributes that new code must get, from those that old code gets.
        marked: the attribute that a warning must name, if it is not the first.
        migration: the body of a loop over the stored orders, as `order`.
        is_about_default: whether orders are built without the first attribute.
    """

    old: Side
    new: Side
    converted: str
    marked: str = ""
    migration: str = ""
    is_about_default: bool = False


def _enum(name, *values):
    return f"class {name}(Enum):\n" + "".join(f"    {one.upper()} = {one!r}\n" for one in values)


_CENTS = Side(("price: int",), "price=450", "900")
_EUROS = """
def to_euros(cents): return Decimal(cents) / 100
def to_cents(euros): return int(euros * 100)
Price = Annotated[Decimal, Was(int, convert=to_euros, back=to_cents)]
"""
_IN_EUROS = Side(("price: Price",), "price=Decimal('4.5')", "Decimal(9)", _EUROS)
_FLOATS = """
def to_euros(cents): return cents / 100
def to_cents(euros): return round(euros * 100)
Price = Annotated[float, Was(int, convert=to_euros, back=to_cents)]
"""
_DAYS = """
def to_day(text): return date.fromisoformat(text)
def to_text(day): return day.isoformat()
Day = Annotated[date, Was(str, convert=to_day, back=to_text)]
"""
_SPLIT = """
def split(name): return name.partition(" ")[::2]
def join(first, last): return f"{first} {last}".strip()
Name = Annotated[str, Removed(into=("first", "last"), convert=split, back=join)]
"""
_MERGED = 'Annotated[str, Removed(into="contact")] = ""'
_STATUS = Side(
    ("status: Status",),
    "status=Status.OPEN",
    "Status.DONE",
    _enum("Status", "open", "held", "done"),
)
_SECOND_ENUM = f"""
{_enum("Status", "open", "waiting", "done")}
{_enum("OldStatus", "open", "held", "done")}
def to_new(old): return Status(old.value.replace("held", "waiting"))
def to_old(new): return OldStatus(new.value.replace("waiting", "held"))
Marked = Annotated[Status, Was(OldStatus, convert=to_new, back=to_old)]
"""
_TEXT_TO_ENUM = f"""
{_enum("Status", "open", "done")}
def to_member(text): return Status(text)
def to_text(member): return member.value
Marked = Annotated[Status, Was(str, convert=to_member, back=to_text)]
"""
_NONE_TO_ZERO = """
def to_euros(cents): return Decimal(cents or 0) / 100
def to_cents(euros): return int(euros * 100) or None
Price = Annotated[Decimal, Was(int | None, convert=to_euros, back=to_cents)]
"""

CHANGES = {
    "add": Change(
        _CENTS,
        _CENTS._replace(attributes=("price: int", "is_paid: bool = False")),
        "dict(price=price, is_paid=False)",
        marked="is_paid",
    ),
    "rename": Change(
        _CENTS,
        Side(('amount: Annotated[int, Renamed("price")]',), "amount=450", "900"),
        "dict(amount=price)",
    ),
    "remove": Change(
        _CENTS._replace(attributes=("price: int", 'fax: str = ""')),
        _CENTS._replace(
            attributes=("price: int", 'fax: Annotated[str, Removed(dropped=True)] = ""')
        ),
        "dict(price=price, fax=fax)",
        marked="fax",
    ),
    "int to Decimal": Change(_CENTS, _IN_EUROS, "dict(price=to_euros(price))"),
    "int to float": Change(
        _CENTS, Side(("price: Price",), "price=4.5", "9.0", _FLOATS), "dict(price=to_euros(price))"
    ),
    "str to date": Change(
        Side(("day: str",), "day='2026-01-02'", "'2026-03-04'"),
        Side(("day: Day",), "day=date(2026, 1, 2)", "date(2026, 3, 4)", _DAYS),
        "dict(day=to_day(day))",
    ),
    "items of a list": Change(
        Side(("prices: list[int]",), "prices=[450]", "[900, 50]"),
        Side(
            ("prices: list[Price]",),
            "prices=[Decimal('4.5')]",
            "[Decimal(9), Decimal('0.5')]",
            _EUROS,
        ),
        "dict(prices=list(map(to_euros, prices)))",
    ),
    "type by a migration": Change(
        _CENTS,
        _CENTS._replace(attributes=("price: Annotated[Decimal, Was(int)]",)),
        "dict(price=price)",
        migration="put(order, price=Decimal(get(order, 'price')))",
    ),
    "split": Change(
        Side(('name: str = ""',), "name='Ann Lee'", "'Bo Ek'"),
        Side(
            ('name: Name = ""', 'first: str = ""', 'last: str = ""'),
            "first='Ann', last='Lee'",
            "'Bo Ek'",
            _SPLIT,
        ),
        "dict(name='', first=split(name)[0], last=split(name)[1])",
    ),
    "merge": Change(
        Side(('name: str = ""', 'fax: str = ""'), "name='Ann'", "'Bo'"),
        Side((f"name: {_MERGED}", f"fax: {_MERGED}", 'contact: str = ""'), "name='Ann'", "'Bo'"),
        "dict(name=name, fax=fax, contact='')",
        migration="put(order, contact=get(order, 'name') + get(order, 'fax'))",
    ),
    "default": Change(
        Side(('fax: str = ""',), "fax='12'", "'34'"),
        Side(
            ('fax: Fax = "none"',), "fax='12'", "'34'", 'Fax = Annotated[str, Was(str, default="")]'
        ),
        "dict(fax=fax)",
        is_about_default=True,
    ),
    "type and default": Change(
        _CENTS._replace(attributes=("price: int = 500",)),
        _IN_EUROS._replace(attributes=("price: Price = Decimal(5)",)),
        "dict(price=to_euros(price))",
        is_about_default=True,
    ),
    "add an enum value": Change(
        _STATUS,
        _STATUS._replace(declarations=_enum("Status", "open", "held", "done", "lost")),
        "dict(status=Status(status.value))",
    ),
    "rename an enum value": Change(
        _STATUS,
        _STATUS._replace(attributes=("status: Marked",), declarations=_SECOND_ENUM),
        "dict(status=to_new(status))",
    ),
    "str to enum": Change(
        Side(("status: str",), "status='open'", "'done'"),
        Side(("status: Marked",), "status=Status.OPEN", "Status.DONE", _TEXT_TO_ENUM),
        "dict(status=to_member(status))",
    ),
    "allow None": Change(
        _CENTS, _CENTS._replace(attributes=("price: int | None",)), "dict(price=price)"
    ),
    "type beside None": Change(
        Side(("price: int | None = None",), "price=450", "None"),
        Side(("price: Price | None = None",), "price=Decimal('4.5')", "None", _EUROS),
        "dict(price=None if price is None else to_euros(price))",
    ),
    "None to a value": Change(
        Side(("price: int | None",), "price=None", "900"),
        Side(("price: Price",), "price=Decimal(0)", "Decimal(9)", _NONE_TO_ZERO),
        "dict(price=to_euros(price))",
    ),
    "default from None": Change(
        Side(("fax: str | None = None",), "fax='12'", "None"),
        Side(
            ('fax: Fax = "none"',),
            "fax='12'",
            "None",
            "Fax = Annotated[str | None, Was(str | None, default=None)]",
        ),
        "dict(fax=fax)",
        is_about_default=True,
    ),
}
