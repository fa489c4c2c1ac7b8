"""The changes of a type, and the containers around it, as source text. Both matrices use them."""

from typing import NamedTuple


class Retyping(NamedTuple):
    """One change of a type, with its converters.

    Attributes:
        old: the type before the change.
        new: the type after it.
        values: each is an old value, and the new one that stands for it.
        convert: gives the new value for `old`. It takes every value of the old type.
        back: gives the old value for `new`, or is empty.
        relation: of the values of both types: "distinct", "overlapping" or "inside".
        old_classes: what the old program declares for its type.
        new_classes: the same for the new program, with the earlier class.
        earlier: the new program's name for the old type, if that is another.
        merges: whether the first old value becomes a new one that `back` does not tell apart.
    """

    old: str
    new: str
    values: tuple[tuple[str, str], ...]
    convert: str
    back: str
    relation: str = "distinct"
    old_classes: str = ""
    new_classes: str = ""
    earlier: str = ""
    merges: bool = False

    def declare(self, *, has_annotations=False, default="", version=0, has_back=False):
        """Return the declarations of the new program. `Price` is its type with the mark."""
        earlier = self.earlier or self.old
        old = f"old: {earlier}" if has_annotations else "old"
        result = f" -> {self.new}" if has_annotations else ""
        keywords = ", back=back" if self.back and has_back else ""
        keywords += f", version={version}" if version else ""
        keywords += f", default={default}" if default else ""
        return (
            f"{self.new_classes}\n"
            f"Earlier = {earlier}\n"
            f"def convert({old}){result}: return {self.convert}\n"
            f"def back(new): return {self.back or None}\n"
            f"Price = Annotated[{self.new}, Was(Earlier, convert=convert{keywords})]\n"
        )

    def in_new_program(self, old_value):
        """Return an old value as the new program spells it."""
        return old_value.replace(self.old, self.earlier) if self.earlier else old_value


class Container(NamedTuple):
    """What holds the marked type. Each text has `{}` for the item.

    Attributes:
        annotation: of the container.
        value: a container with one item.
        converted: the container `price`, with a function applied to its items.
        is_immutable: whether it can be a default.
    """

    annotation: str
    value: str
    converted: str
    is_immutable: bool = False


CONTAINERS = {
    "plain": Container("{}", "{}", "{}(price)", is_immutable=True),
    "optional": Container(
        "{} | None", "{}", "None if price is None else {}(price)", is_immutable=True
    ),
    "tuple": Container("tuple[{}, ...]", "({},)", "tuple(map({}, price))", is_immutable=True),
    "list": Container("list[{}]", "[{}]", "list(map({}, price))"),
    "values": Container("dict[str, {}]", "dict(a={})", "dict(a={}(price['a']))"),
    "keys": Container(
        "dict[{}, str]", "dict.fromkeys([{}], '')", "dict.fromkeys(map({}, price), '')"
    ),
}


def declare_enum(name, base="Enum", **members):
    """Return the declaration of an enum."""
    lines = "".join(f"    {member} = {value!r}\n" for member, value in members.items())
    return f"class {name}({base}):\n{lines}"


def _between_literals(table, relation):
    inverse = {new: old for old, new in table.items()}
    return Retyping(
        f"Literal{list(table)}",
        f"Literal{list(inverse)}",
        tuple((repr(old), repr(new)) for old, new in table.items()),
        f"{table}[old]",
        f"{inverse}[new]",
        relation,
    )


def _between_enums(old, new, relation, *, base="Enum", earlier="OldStatus", name="Status"):
    """Return a change that gives each member of `old` the one at its position in `new`.

    Its converters also take plain values, which a model with `use_enum_values` has.
    """
    table = dict(zip(old.values(), new.values(), strict=True))
    inverse = {new_value: old_value for old_value, new_value in table.items()}
    return Retyping(
        "Status",
        name,
        tuple((f"Status.{one}", f"{name}.{other}") for one, other in zip(old, new, strict=True)),
        f"{name}({table}[{earlier}(old).value])",
        f"{earlier}({inverse}[{name}(new).value])",
        relation,
        declare_enum("Status", base, **old),
        declare_enum(earlier, base, **old) + declare_enum(name, base, **new),
        earlier,
    )


_HELD = {"HELD": "held", "OPEN": "open"}
_WAITING = {"WAITING": "waiting", "OPEN": "open"}
_STATUS = declare_enum("Status", **_HELD)
_EUROS = (("450", "Decimal('4.5')"), ("900", "Decimal(9)"))
_NOON = "datetime(2026, 1, 2, 12, tzinfo=UTC)"

RETYPINGS = {
    "int to Decimal": Retyping("int", "Decimal", _EUROS, "Decimal(old) / 100", "int(new * 100)"),
    "int to an equal Decimal": Retyping(
        "int", "Decimal", (("450", "Decimal(450)"), ("0", "Decimal(0)")), "Decimal(old)", "int(new)"
    ),
    "int to float": Retyping(
        "int", "float", (("450", "4.5"), ("900", "9.0")), "old / 100", "round(new * 100)"
    ),
    "Decimal to int": Retyping(
        "Decimal",
        "int",
        (("Decimal('4.5')", "4500"), ("Decimal(9)", "9000")),
        "int(old * 1000)",
        "Decimal(new) / 1000",
    ),
    "str to date": Retyping(
        "str",
        "date",
        (("'2026-01-02'", "date(2026, 1, 2)"), ("'2026-03-04'", "date(2026, 3, 4)")),
        "date.fromisoformat(old)",
        "new.isoformat()",
    ),
    "a value to None": Retyping(
        "bool",
        "datetime | None",
        (("False", "None"), ("True", _NOON)),
        f"{_NOON} if old else None",
        "new is not None",
    ),
    "None to a value": Retyping(
        "int | None",
        "Decimal",
        (("None", "Decimal(0)"), ("900", "Decimal(9)")),
        "Decimal(old or 0) / 100",
        "int(new * 100) or None",
    ),
    "None in both": Retyping(
        "int | None",
        "Decimal | None",
        (("None", "None"), ("450", "Decimal('4.5')")),
        "None if old is None else Decimal(old) / 100",
        "None if new is None else int(new * 100)",
        "overlapping",
    ),
    "str to enum": Retyping(
        "str",
        "Status",
        (("'held'", "Status.HELD"), ("'open'", "Status.OPEN")),
        "Status(old)",
        "Status(new).value",
        new_classes=_STATUS,
    ),
    "rename an enum value": _between_enums(_HELD, _WAITING, "overlapping"),
    "enum with a new name": _between_enums(
        _HELD, _WAITING, "overlapping", earlier="Status", name="Phase"
    ),
    "shift an enum": _between_enums(
        {"SILVER": "silver", "GOLD": "gold"},
        {"GOLD": "gold", "PLATINUM": "platinum"},
        "overlapping",
        base="StrEnum",
    ),
    "renumber an enum": _between_enums(
        {"LOW": 1, "HIGH": 2}, {"LOW": 2, "HIGH": 3}, "overlapping", base="IntEnum"
    ),
    "rename all literals": _between_literals({"mail": "email", "fax": "scan"}, "distinct"),
    "rename one literal": _between_literals({"closed": "solved", "open": "open"}, "overlapping"),
    "shift literals": _between_literals({"silver": "gold", "gold": "platinum"}, "overlapping"),
    "str to Literal": Retyping(
        "str",
        "Literal['held', 'open']",
        (("'Held'", "'held'"), ("'open'", "'open'")),
        "old.lower()",
        "new",
        "inside",
        merges=True,
    ),
    "a union to its part": Retyping(
        "int | str",
        "int",
        (("'4.5'", "450"), ("900", "900")),
        "int(Decimal(old) * 100) if isinstance(old, str) else old",
        "new",
        "inside",
        merges=True,
    ),
    "a union to its part in another unit": Retyping(
        "int | str",
        "int",
        (("'4.5'", "450"), ("9", "900")),
        "int(Decimal(old) * 100)",
        "str(new / 100) if new % 100 else new // 100",
        "inside",
    ),
    "date to datetime": Retyping(
        "date",
        "datetime",
        (("date(2026, 1, 2)", _NOON), ("date(2026, 3, 4)", "datetime(2026, 3, 4, 12, tzinfo=UTC)")),
        "datetime(old.year, old.month, old.day, 12, tzinfo=UTC)",
        "new.date()",
        "inside",
    ),
}
