"""A command whose code changes needs a higher `version`. What changes no command needs none."""

import importlib
import itertools
import sys

import pytest
from msgspec.structs import replace

from harness.state.typed_members import Members
from rafthttp import ReplicaFailedError
from rafthttp.kv.state import KeyValues
from rafthttp.state.encoding.schema import sources_differ
from rafthttp.state.replica.rules import ExactRules

MODELS = """
from dataclasses import dataclass
from typing import Annotated
from rafthttp import Removed, Renamed

@dataclass
class Order:
    name: str
    price: int
    fax: str = ""

    def with_tax(self):
        return self.price * 2
"""
SHOP = """
from typing import Annotated
from rafthttp import Removed, Renamed, StateMachine, command, query
from PACKAGE.models import Order

LIMIT = 5

def order():
    return "a view with the name of a variable"

def send_mail(name):
    return "the mail"

class Shop(StateMachine):
    orders: dict[str, Order]
    total: int

    def check(self, price):
        assert price < LIMIT

    @command
    def place(self, name: str, price: int) -> None:
        self.check(price)
        order = Order(name=name, price=price)
        order.fax = "none"
        self.orders[name] = order
        self.total += order.with_tax()

    @command
    def remind(self, name: str) -> None:
        self.check(1)
        if self.orders.get(name):
            self.enqueue(send_mail, name)

    @command
    def place_free(self, name: str) -> None:
        self.place(name, 0)

    @query
    def get(self) -> int:
        return self.total
"""

RENAMED_FIELD = [
    ("orders: dict[str, Order]", "sales: Annotated[dict[str, Order], Renamed('orders')]"),
    ("self.orders", "self.sales"),
]
REMOVED_ATTRIBUTE = [
    ('fax: str = ""', 'fax: Annotated[str, Removed(dropped=True)] = ""'),
    ('        order.fax = "none"\n', ""),
]
NEW_ARGUMENT = [
    ("name: str, price: int) ->", "name: str, price: int, discount: int = 0) ->"),
    ("self.check(price)", "self.check(price, discount)"),
    ("check(self, price)", "check(self, price, off=0)"),
    ("price < LIMIT", "price - off < LIMIT"),
]
LIMIT = [("LIMIT = 5", "LIMIT = 6")]
TAX = [("price * 2", "price * 3")]
AS_MODEL = [("@dataclass\nclass Order:", "import pydantic\nclass Order(pydantic.BaseModel):")]
NEW_ATTRIBUTE = [('    fax: str = ""\n', '    fax: str = ""\n    tip: int = 0\n')]
GENERIC = [("check(self, price)", "check[T: int](self, price: T)")]
CAPPED = [("price=price", "price=min(price, 9)")]


def add_to_order(*lines):
    return [("    def with_tax", "".join(f"    {line}\n" for line in lines) + "    def with_tax")]


def validator(attribute):
    decorators = (f"@pydantic.field_validator('{attribute}')", "@classmethod")
    return add_to_order(*decorators, "def rounded(cls, value): return value // 2 * 2")


def price_of(annotation):
    return [("    price: int\n", f"    price: {annotation}\n")]


NO_EDITS = {
    "a comment": [("        self.check(1)", "        # why\n        self.check(1)")],
    "a docstring": [("        self.check(1)", "        'Why.'\n        self.check(1)")],
    "formatting": [("(name=name, price=price)", "(\n            name=name, price=price,\n)")],
    "an annotation of a helper": [("check(self, price)", "check(self, price: int) -> None")],
    "a type parameter of a helper": GENERIC,
    "a type parameter and a renamed attribute": [
        ("with_tax(self)", "with_tax[T](self: T)"),
        ("    price: int\n", "    cost: Annotated[int, Renamed('price')]\n"),
        ("self.price", "self.cost"),
        ("price=price", "cost=price"),
    ],
    "a moved class": [("from PACKAGE.models import Order", MODELS)],
    "a renamed class": [("Order", "Purchase")],
    "a renamed field": RENAMED_FIELD,
    "a renamed attribute": [
        ("    price: int\n", "    cost: Annotated[int, Renamed('price')]\n"),
        ("self.price", "self.cost"),
        ("price=price", "cost=price"),
    ],
    "a renamed command that another calls": [
        ("@command\n    def place(", "@command(name='place')\n    def sell("),
        ("self.place(", "self.sell("),
    ],
    "a new argument that the command does not use": NEW_ARGUMENT[:1],
    "a new attribute": [('    fax: str = ""\n', '    fax: str = ""\n    is_paid: bool = False\n')],
    "a new command": [("    @query", "    @command\n    def pop(self) -> None: ...\n    @query")],
    "a query with the name of a method of dict": [("return self.total", "return -self.total")],
    "a view": [("a view with", "another view with")],
    "a task": [("the mail", "another mail")],
}
EDITS = {
    "a body": ([("Order(name=name", "Order(name=name.upper()")], r"Shop.place\(\) and of 1 more"),
    "another attribute": ([("order.fax = ", "order.name = ")], r"Shop.place\(\)"),
    "a constant": (LIMIT, "in `LIMIT`"),
    "a helper": ([("price < LIMIT", "price <= LIMIT")], "in `check`"),
    "a method in another module": (TAX, "in `with_tax`"),
    "another task": ([("enqueue(send_mail", "enqueue(order")], r"Shop.remind\(\) has"),
    "a body beside a rename": ([*RENAMED_FIELD, ("total += ", "total -= ")], r"Shop.place\(\)"),
    "a removed attribute": (REMOVED_ATTRIBUTE, r"Shop.place\(\)"),
    "a new argument": (NEW_ARGUMENT, r"Shop.place\(\).*lack `discount`. Does the default keep"),
    "a new argument of a later command": (
        [*LIMIT, ("remind(self, name: str", "remind(self, name: str, days: int = 1")],
        r"Shop.remind\(\).*lack `days`",
    ),
}


@pytest.fixture
def release(tmp_path, monkeypatch):
    """Returns a function that imports the shop with some replacements in its files."""
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    numbers = itertools.count()

    def load(*replacements):
        package = tmp_path / f"edited_shop{next(numbers)}"
        package.mkdir()
        files = {"__init__": "", "models": MODELS, "moved": MODELS, "shop": SHOP}
        for old, new in replacements:
            assert any(old in text for text in files.values()), old
            files = {name: text.replace(old, new) for name, text in files.items()}
        for name, text in files.items():
            (package / f"{name}.py").write_text(text.replace("PACKAGE", package.name))
        importlib.invalidate_caches()
        return importlib.import_module(f"{package.name}.shop").Shop

    yield load
    for name in [name for name in sys.modules if name.startswith("edited_shop")]:
        del sys.modules[name]


def replay_with(first, second):
    """Return the state that the second class has after a command that the first has logged."""
    members = Members(first)
    members.deploy(second)
    logged = Members(first)
    logged.call(first.place, "ann", 4)
    members.first.fsm.apply(logged.log[-1])
    return members.first.fsm.application


@pytest.mark.parametrize("change", NO_EDITS)
def test_a_release_without_an_edit_replays_the_earlier_commands(release, change):
    assert replay_with(release(), release(*NO_EDITS[change])).total == 8


def test_type_parameters_may_change_and_go_but_the_code_beside_them_may_not(release):
    for other in ([], [("check(self, price)", "check[U, *V](self, price: U)")]):
        assert replay_with(release(*GENERIC), release(*other)).total == 8
    with pytest.raises(ReplicaFailedError, match="in `check`"):
        replay_with(release(*GENERIC), release(*GENERIC, ("price < LIMIT", "price <= LIMIT")))


def test_a_type_parameter_may_replace_a_type_variable_that_the_code_names(release):
    cast = [("LIMIT = 5", "import typing\nLIMIT = 5"), ("t price <", "t typing.cast(T, price) <")]
    earlier = release(*cast, ("LIMIT = 5", "LIMIT = 5\nT = typing.TypeVar('T')"))
    assert replay_with(earlier, release(*cast, *GENERIC)).total == 8


def test_a_function_that_names_type_variables_may_not_change(release):
    named = [("LIMIT = 5", "import typing\nLIMIT = 5"), ("assert ", "assert typing.TypeVar and ")]
    with pytest.raises(ReplicaFailedError, match="in `check`"):
        replay_with(release(*named), release(*named, ("price < LIMIT", "price <= LIMIT")))


@pytest.mark.parametrize("change", EDITS)
def test_an_edit_under_the_same_version_replays_nothing_and_is_named(release, change):
    replacements, named = EDITS[change]
    with pytest.raises(ReplicaFailedError, match=named) as raised:
        replay_with(release(), release(*replacements))
    assert "`version = 2` and `oldest = 1`" in str(raised.value)
    assert "`version = 2` without `oldest`" in str(raised.value)


SETTINGS = [
    ("LIMIT = 5", "class Settings:\n    limit: int = 5\nsettings = Settings()"),
    ("< LIMIT", "< settings.limit"),
    ("get(self)", "get(self, limit: int)"),
]
WITH_MODULE = [
    ("from PACKAGE.models import Order", "from PACKAGE import models, moved"),
    ("str, Order]", "str, models.Order]"),
    ("= Order(", "= models.Order("),
]
TWO_HELPERS = [
    ("LIMIT = 5", "LIMIT = 5\ndef up(n): return n + 1\ndef down(n): return n - 1"),
    ("price=price", "price=up(down(price))"),
]
IN_MIXIN = [
    ("class Shop(", "class Base:\n    def fee(self): return 0\n\nclass Shop(Base, "),
    ("with_tax()\n", "with_tax() + self.fee()\n"),
]
DISPATCH = """
import functools
RATE = 1

@functools.singledispatch
def fee(price): return 0

@fee.register
def _(price: int): return price * RATE
"""
VARIANT = [("LIMIT = 5", f"LIMIT = 5{DISPATCH}"), ("price=price", "price=fee(price)")]
EDITED_VARIANT = [("price * RATE", "price + RATE")]
NEW_VARIANT = [("def order", "@fee.register(bool)\ndef of_flag(price): return 9\ndef order")]
METHOD_VARIANT = [
    ("LIMIT = 5", "import functools\nLIMIT = 5"),
    ("    def check", "    @functools.singledispatchmethod\n    def check"),
    ("< LIMIT\n", "< LIMIT\n    @check.register\n    def _(self, price: int): assert price < 7\n"),
]

# Each has the changes that both releases have, those of the second, and the piece to be named.
FURTHER_CHANGES = {
    "an edited validator": (AS_MODEL + validator("price"), [("// 2 * 2", "// 3 * 3")], "rounded"),
    "a new validator": (AS_MODEL, validator("price"), "rounded"),
    "the validator of a new attribute": (
        AS_MODEL,
        [*validator("tip"), *NEW_ATTRIBUTE],
        None,
    ),
    "a validator of a new and an earlier attribute": (
        AS_MODEL,
        [*validator("tip', 'price"), *NEW_ATTRIBUTE],
        "rounded",
    ),
    "a setting of a model": (AS_MODEL, [("Model)", "Model, str_max_length=4)")], "model_config"),
    "that setting in other words": (
        [*AS_MODEL, ("Model)", "Model, str_max_length=4)")],
        [(", str_max_length=4", ""), *add_to_order("model_config = {'str_max_length': 4}")],
        None,
    ),
    "a new hook": (AS_MODEL, add_to_order("def model_post_init(self, _): ..."), "model_post_init"),
    "a new hook of a dataclass": (
        [],
        add_to_order("def __post_init__(self): ..."),
        "__post_init__",
    ),
    "the hook of a new class": (
        [],
        [
            (
                "class Shop(",
                "from dataclasses import dataclass\n@dataclass\nclass Tag:\nclass Shop(",
            ),
            (
                "class Tag:",
                "class Tag:\n    def __post_init__(self): ...",
            ),
            ("    total: int\n", "    total: int\n    tags: list[Tag]\n"),
        ],
        None,
    ),
    "a new limit": (AS_MODEL, price_of("int = pydantic.Field(le=9)"), "price"),
    "a tighter limit": (
        AS_MODEL + price_of("Annotated[int, pydantic.Field(le=9)]"),
        [("le=9", "le=3")],
        "price",
    ),
    "a description beside a limit": (
        AS_MODEL + price_of("Annotated[int, pydantic.Field(le=9)]"),
        [("le=9", "le=9, description='in cents'")],
        None,
    ),
    "a validator in an annotation": (
        [
            *AS_MODEL,
            ("import pydantic", "import pydantic\ndef even(n): return n // 2 * 2"),
            *price_of("Annotated[int, pydantic.AfterValidator(even)]"),
        ],
        [("// 2 * 2", "// 3 * 3")],
        "even",
    ),
    "an operator": (
        [
            *add_to_order("def __radd__(self, total): return total + self.price + 4"),
            ("order.with_tax()", "order"),
        ],
        [("price + 4", "price + 5")],
        "__radd__",
    ),
    "an override": (
        IN_MIXIN,
        [("    def check", "    def fee(self): return 1\n    def check")],
        "fee",
    ),
    "a variant": (VARIANT, EDITED_VARIANT, "fee"),
    "the constant of a variant": (VARIANT, [("RATE = 1", "RATE = 2")], "RATE"),
    "the type of a variant": (VARIANT, [("_(price: int", "_(price: float")], "fee"),
    "the name of a variant": (VARIANT, [("def _(", "def of_number(")], None),
    "a new variant": (VARIANT, NEW_VARIANT, "fee"),
    "the variant of a method": (METHOD_VARIANT, [("< 7", "< 3")], "check"),
    "a second assignment": ([], [("LIMIT = 5", "LIMIT = 5\nLIMIT += 1")], "LIMIT"),
    "two helpers that swap their bodies": (
        TWO_HELPERS,
        [("n + 1\ndef down(n): return n - 1", "n - 1\ndef down(n): return n + 1")],
        "down",
    ),
    "a setting with the name of an argument": (SETTINGS, [("int = 5", "int = 6")], "limit"),
    "an argument with the name of a setting": (SETTINGS[:2], SETTINGS[2:], None),
    "a class that moves, and is named by its module": (
        WITH_MODULE,
        [("models.Order", "moved.Order")],
        None,
    ),
    "a renamed variable": (
        [],
        [("order = O", "new = O"), ("order.", "new."), ("= order", "= new")],
        None,
    ),
    "another function beside a rename": (CAPPED, [*RENAMED_FIELD, ("min(", "max(")], "place"),
    "another text beside a rename": ([], [*RENAMED_FIELD, ('"none"', '"unknown"')], "place"),
    "a renamed attribute in a pattern": (
        [
            (
                "        order.fax",
                "        match order:\n            case Order(price=0): return\n        order.fax",
            )
        ],
        [*NO_EDITS["a renamed attribute"], ("(price=0", "(cost=0")],
        None,
    ),
    "a parameter that only a helper gains": ([], NEW_ARGUMENT[2:], "check"),
}


@pytest.mark.slow
@pytest.mark.parametrize(("both", "second", "piece"), FURTHER_CHANGES.values(), ids=FURTHER_CHANGES)
def test_code_that_a_command_runs_counts_and_other_code_does_not(release, both, second, piece):
    first, changed = release(*both), release(*both, *second)
    if piece is None:
        assert replay_with(first, changed).total == 8
    else:
        place = ", but" if piece == "place" else f" in `{piece}`"
        with pytest.raises(ReplicaFailedError, match=f"has changed{place}"):
            replay_with(first, changed)


@pytest.mark.parametrize(
    ("change", "missed", "names"),
    [
        ("a renamed field", "self.orders", "`orders`.*`sales`"),
        ("a renamed attribute", "self.price", "`price`.*`cost`"),
        ("a renamed attribute", "price=price", "`price`.*`cost`"),
    ],
)
def test_a_rename_that_misses_a_use_is_refused(release, change, missed, names):
    replacements = [one for one in NO_EDITS[change] if one[0] != missed]
    with pytest.raises(ReplicaFailedError, match=f"still uses {names}"):
        replay_with(release(), release(*replacements))


def test_the_earlier_name_of_an_attribute_counts_on_any_object_but_not_as_a_method(release):
    renamed = ('fax: str = ""', 'count: Annotated[str, Renamed("fax")] = ""')
    with pytest.raises(ReplicaFailedError, match="still uses `fax`"):
        replay_with(release(), release(renamed))

    first = [
        ("fax", "get"),
        ("        order.get", "        self.orders.get(name)\n        order.get"),
    ]
    second = [("get: str", 'to: Annotated[str, Renamed("get")]'), ("order.get", "order.to")]
    assert replay_with(release(*first), release(*first, *second)).total == 8


def test_the_advice_keeps_an_oldest_that_is_lower_than_the_version(release):
    declared = ("    total: int\n", "    total: int\n    version = 2\n    oldest = 1\n")
    with pytest.raises(ReplicaFailedError, match="`version = 3` and `oldest = 1`"):
        replay_with(release(declared), release(declared, *TAX))


def test_an_edit_that_is_declared_to_do_the_same_rolls(release):
    declared = ("    total: int\n", "    total: int\n    version = 2\n    oldest = 1\n")
    assert (
        replay_with(release(), release(declared, ("self.price * 2", "2 * self.price"))).total == 8
    )


@pytest.mark.parametrize("change", [NEW_ARGUMENT, REMOVED_ATTRIBUTE], ids=["argument", "removal"])
def test_a_new_argument_or_a_removal_needs_version_and_oldest_and_no_pause(release, change):
    declared = ("    total: int\n", "    total: int\n    version = 2\n    oldest = 1\n")
    first, second = release(), release(declared, *change)
    members = Members(first)
    members.call(first.place, "ann", 4)
    members.deploy(second)
    members.call(second.place, "bob", 1)
    members.activate()
    members.call(second.place, "eve", 2)
    assert members.first.state.total == 14


def test_an_edit_with_nothing_to_replay_becomes_active_and_is_then_the_measure(release):
    first, edited = release(), release(*TAX)
    members = Members(first)
    members.call(first.place, "ann", 4)
    members.deploy(edited)
    members.activate()
    members.call(edited.place, "bob", 1)
    assert members.first.fsm.application.total == 4 * 2 + 1 * 3
    members.deploy(first)
    assert members.first.fsm.rules.is_too_old


def test_deleting_a_removed_argument_is_no_edit_and_later_edits_are_found(release):
    def place(*more):
        return "def place(self, name: str, price: int)", f"def place({', '.join(more)})"

    kept = ("self", "name: str", "price: int")
    members = Members(release(place(*kept, "note: str = ''")))
    for later in (place(*kept, "note: Annotated[str, Removed(dropped=True)] = ''"), place(*kept)):
        members.deploy(release(later))
        assert not members.first.fsm.rules.is_too_old
        members.activate()
    members.deploy(release(("self.total += order", "self.total -= order")))
    assert members.first.fsm.rules.is_too_old


def test_members_tell_an_edit_from_the_same_code_and_from_code_without_source(release):
    first, same, edited = (Members(release(*one)).first.fsm for one in ([], [], TAX))
    assert sources_differ(first.source, edited.source)
    assert not sources_differ(first.source, same.source, ":", "")


def test_variants_are_no_edit_and_no_release_beside_what_0_13_has_recorded(release):
    shop = release(*VARIANT)
    fsm = Members(shop).first.fsm
    definition = shop._define()
    assert "RATE" not in [piece.name for piece in definition.pieces_as_written]
    active = fsm.rules.of[""].fit.active
    earlier = replace(active, sources=definition.pieces_as_written, reads_all=False)

    rules = ExactRules(fsm.application, earlier, was_format_1=False, has_earlier_dumps=False)

    assert rules.why_too_old is None
    assert not rules.differ


def test_members_tell_an_edited_variant_and_0_13_compares_the_rest(release):
    first, edited = (
        release(*VARIANT, *one)._define().compared_source for one in ([], EDITED_VARIANT)
    )
    assert sources_differ(first, edited)
    assert first.split(":")[:2] == edited.split(":")[:2]


def test_the_librarys_own_classes_are_not_checked():
    assert Members(KeyValues).first.fsm.application._definition.command_pieces == []


def test_the_stored_checksums_are_the_same_with_every_python(release):
    pieces = Members(release()).first.fsm.application._definition.command_pieces
    assert [(piece.name, piece.checksum, piece.shape) for piece in pieces] == [
        ("LIMIT", "ed623f51b6a2cd54", "2ae28dd6f7d5fd9e"),
        ("check", "3499bcb62ab47703", "f2a1b9cd735fef21"),
        ("place", "5d05ec6614c901ce", "4404df14123db9ab"),
        ("place_free", "9ccf070e504ce6e7", "ecfdc4be292bb628"),
        ("remind", "5d04b1c5b98e70a6", "0bcdc56a2b9a6826"),
        ("with_tax", "8dd3acc4d1da41db", "7d139d1d66161abd"),
    ]
