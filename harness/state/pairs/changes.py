"""The changes that a release makes to the class `Order`, as source text.

A change of a type is not listed, but built: from a retyping, a container, a default and a value.
"""

import ast
from typing import NamedTuple

from harness.state.pairs.retypings import CONTAINERS, RETYPINGS, declare_enum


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
        converted: the attributes after the activation, from those before it.
        migration: the body of a loop over the stored orders, as `order`.
        is_about_default: whether orders are built without the first attribute.
    """

    old: Side
    new: Side
    converted: str
    migration: str = ""
    is_about_default: bool = False


_CENTS = Side(("price: int",), "price=450", "900")
_SPLIT = """
def split(name): return name.partition(" ")[::2]
Name = Annotated[str, Removed(into=("first", "last"), convert=split)]
"""
_MERGED = 'Annotated[str, Removed(into="contact")] = ""'
_STATUS = Side(
    ("status: Status",),
    "status=Status.OPEN",
    "Status.DONE",
    declare_enum("Status", OPEN="open", DONE="done"),
)

DEFAULTS = ("no default", "converted default", "unused default", "another default", "first default")
"""The default is the value that is used, or the other one. With "another default", the old one is
the value that is used, and the new one the other. With "first default", only the new class has one.
"""

LISTED_CHANGES = {
    "add": Change(
        _CENTS,
        _CENTS._replace(attributes=("price: int", "is_paid: bool = False")),
        "dict(price=price, is_paid=False)",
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
        "dict(price=price, fax='')",
    ),
    "type by a migration": Change(
        _CENTS,
        _CENTS._replace(attributes=("price: Annotated[Decimal, Was(int)]",)),
        "dict(price=Decimal(price))",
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
        "dict(name='', fax='', contact=name + fax)",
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
    "add an enum value": Change(
        _STATUS,
        _STATUS._replace(
            declarations=declare_enum("Status", OPEN="open", DONE="done", LOST="lost")
        ),
        "dict(status=Status(status.value) if isinstance(status, Enum) else status)",
    ),
    "allow None": Change(
        _CENTS, _CENTS._replace(attributes=("price: int | None",)), "dict(price=price)"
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


def build_change(cell):
    """Return the change of a cell."""
    if cell.change in LISTED_CHANGES:
        return LISTED_CHANGES[cell.change]
    retyping = RETYPINGS[cell.change]
    container = CONTAINERS[cell.container]
    pairs = [tuple(map(container.value.format, pair)) for pair in retyping.values]
    if cell.container == "optional":
        pairs[1] = ("None", "None")
    old, new = pairs[cell.value]
    other_old, other_new = pairs[1 - cell.value]
    old_default, new_default = {
        "no default": ("", ""),
        "converted default": (f" = {old}", f" = {new}"),
        "unused default": (f" = {other_old}", f" = {other_new}"),
        "another default": (f" = {old}", f" = {other_new}"),
        "first default": ("", f" = {new}"),
    }[cell.default]
    has_back = cell.mark == "with back"
    named_default = ""
    if cell.default == "another default" or (not has_back and cell.container != "tuple"):
        named_default = retyping.in_new_program(old_default.removeprefix(" = "))
    version = 2 if cell.mark == "with version" else 0
    return Change(
        Side(
            (f"price: {container.annotation.format(retyping.old)}{old_default}",),
            f"price={old}",
            other_old,
            retyping.old_classes,
        ),
        Side(
            (f"price: {container.annotation.format('Price')}{new_default}",),
            f"price={new}",
            other_new,
            retyping.declare(default=named_default, version=version, has_back=has_back),
        ),
        f"dict(price={container.converted.format('convert')})",
        is_about_default=cell.default in ("converted default", "another default"),
    )
