"""Write the old and the new program of a cell.

The commands of the new program are unchanged, apart from a renamed attribute. So it can replay the
log of an earlier raft-http.
"""

import sys
import textwrap
from contextlib import contextmanager
from types import ModuleType

from harness.state.pairs.changes import build_change
from harness.state.pairs.classes import CLASSES

IMPORTS = """
import copy, dataclasses, json
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum, IntEnum, StrEnum
from typing import Annotated, Any, Literal, NamedTuple, NotRequired
import attrs, msgspec, pydantic
from pydantic import BaseModel, Field, TypeAdapter
from typing import TypedDict
from rafthttp import Removed, Renamed, StateMachine, Was, command, migration, query
"""

_PROGRAM = """
{declarations}
{classes}
Item = {item}
Stored = {stored}
{parcel}
NAMES = {names}
DEFAULTS = dict({defaults})

def get(order, name):
    return order.get(name, DEFAULTS.get(name)) if isinstance(order, dict) else getattr(order, name)

def put(order, **values):
    return dataclasses.replace(order, **values) if {is_kept} else {copy}

def given(kind):
    return kind(tag="order", {given})

def use(order, same, other):
{use}

class Shop(StateMachine):
    version = {version}
    items: list[Stored]
    notes: list[str]

    @command
    def add(self, item: Stored) -> None:
        self.items.append(item)

    @query
    def find(self) -> Item | None: ...

    @command
    def act(self) -> {stored_result}:
        result = use({first}, {same}, {other})
        {store}
        return result
"""

_MIGRATION = """
    @migration(version=2)
    def migrate(self) -> None:
        self.items = [{} for order in self.items]
"""

_PARCEL = """
class Parcel(BaseModel, arbitrary_types_allowed=True):
    content: Item
"""

_RESULTS = {"compare": "bool", "dump": "str", "wrap and dump": "str"}


def write_program(cell, *, is_new):
    """Return the source of one program."""
    change = build_change(cell)
    kind = CLASSES[cell.kind]
    side = change.new if is_new else change.old
    is_stored = cell.role != "only returned"
    name = side.names[0]
    classes = declare_class(cell.kind, "Order", side.attributes)
    first = "self.items[0]"
    if cell.role == "in a union":
        classes += declare_class(cell.kind, "Gift", ("note: str",))
    if cell.role == "its tag changes":
        classes += declare_class(cell.kind, "Gift", (f'{name}: Literal["gift"]',))
    if not is_stored:
        classes += declare_class("dataclass", "Kept", side.attributes).replace('"kept"', '"order"')
        first = f"Order(tag='order', {name}=self.items[0].{name})"
    store = "self.items.append(result)"
    if cell.use in _RESULTS:
        store = "self.notes.append(str(result))"
    elif not is_stored:
        store = f"result = Kept('order', get(result, {name!r})); {store}"
    source = _PROGRAM.format(
        declarations=side.declarations,
        classes=classes,
        item=_item_type(cell),
        stored="Item" if is_stored else "Kept",
        parcel=_PARCEL if cell.use.startswith("wrap") else "",
        names=side.names,
        defaults=", ".join(_list_defaults(side)),
        is_kept=not is_stored,
        copy=kind.copy,
        given=side.given,
        use=textwrap.indent(_write_use(cell, name), "    "),
        version=2 if is_new else 1,
        stored_result=_RESULTS.get(cell.use, "Stored"),
        first=first,
        same=change.old.first_value,
        other=change.old.other,
        store=store,
    )
    if is_new and change.migration:
        source += _MIGRATION.format(change.migration)
    if is_new:
        source += (
            f"\ndef converted({', '.join(change.old.names)}):\n    return {change.converted}\n"
        )
    return IMPORTS + source


def declare_class(kind, name, attributes):
    """Return the declaration of a class, which also has the attribute `tag`."""
    lines = [f'tag: Literal["{name.lower()}"]']
    for line in attributes:
        declaration, has_default, _ = line.rpartition(" = ")
        if kind == "typed dictionary" and has_default:
            attribute, _, annotation = declaration.partition(": ")
            lines.append(f"{attribute}: NotRequired[{annotation}]")
        else:
            lines.append(line)
    return "\n    ".join([CLASSES[kind].head.format(name), *lines]) + "\n"


def _list_defaults(side):
    return [
        f"{name}={line.rpartition(' = ')[2]}"
        for name, line in zip(side.names, side.attributes, strict=True)
        if " = " in line
    ]


def _item_type(cell):
    if not cell.has_union:
        return "Order"
    if CLASSES[cell.kind].has_discriminator:
        tag = "price" if cell.role == "its tag changes" else "tag"
        return f'Annotated[Order | Gift, Field(discriminator="{tag}")]'
    return "Order | Gift"


def _write_use(cell, name):
    """Return the body of `use`. Its `same` is the value of the order, and `other` another."""
    kind = CLASSES[cell.kind]
    place = f"order[{name!r}]" if cell.kind == "typed dictionary" else f"order.{name}"
    value = f"get(order, {name!r})"
    keywords = "" if build_change(cell).is_about_default else f"{name}={value}"
    if cell.role == "its tag changes" and cell.use == "parse":  # a default is no tag
        keywords = f"{name}={value}"
    match cell.use:
        case "wrap":
            return "return Parcel(content=order).content"
        case "wrap and dump":
            return "return Parcel(content=order).model_dump_json()"
        case "build":
            return f"return Order(tag='order', {keywords})"
        case "parse":
            parse = kind.parse
            if cell.has_union and kind.has_discriminator:
                parse = "TypeAdapter(Item).validate_python(values)"
            return f"values = dict(tag='order', {keywords})\nreturn {parse}"
        case "assign" if not kind.is_frozen:
            return f"order = copy.copy(order)\n{place} = other\nreturn order"
        case "assign" | "copy":
            return f"values = dict({name}=other)\nreturn copy.deepcopy({kind.copy})"
        case "compare":
            return f"return {value} == same"
    return f"return {kind.dump}"


@contextmanager
def loaded(name, source):
    """Import a program, as a module."""
    module = ModuleType(name)
    sys.modules[name] = module
    try:
        exec(source, vars(module))  # noqa: S102 - written by this package
        yield module
    finally:
        del sys.modules[name]
