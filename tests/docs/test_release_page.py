"""Each recipe of "Change your state" is applied to the page's first release, and deployed."""

import ast
import asyncio
import itertools
import sys
from datetime import UTC, datetime
from decimal import Decimal
from importlib.util import module_from_spec, spec_from_file_location

import pytest

from harness.pages import ROOT, Terminal, block, run_python
from harness.servers.typed_nodes import TypedNodes
from harness.state.typed_members import Members
from harness.waiting import until
from rafthttp import ReplicaFailedError, VersionError
from rafthttp.features.cluster_state import ClusterState
from rafthttp.testing import open_backup

PAGE = "docs/changes/change-your-state.md"
FIRST = block(PAGE, "from dataclasses import")
INDEX = block(PAGE, "def fill_index")
NEW_TYPE = block(PAGE, "def to_euros")


def name_of(member):
    match member:
        case (
            ast.AnnAssign(ast.Name(name)) | ast.Assign([ast.Name(name), *_]) | ast.FunctionDef(name)
        ):
            return name


def combine(*recipes, without=""):
    """Return the first release as text, with the recipes' `Order` and members of `Shop`."""
    *imports, order, shop = ast.parse(FIRST).body
    for changed in ast.parse("\n".join(recipes)).body:
        if not isinstance(changed, ast.ClassDef) or changed.name not in ("Order", "Shop"):
            imports.append(changed)
        elif changed.name == "Order":
            order = changed
        else:
            replaced = {without, *map(name_of, changed.body)}
            shop.body = [one for one in shop.body if name_of(one) not in replaced] + changed.body
            shop.keywords = changed.keywords
    return "\n".join(map(ast.unparse, [*imports, order, shop]))


@pytest.fixture
def release(tmp_path, monkeypatch):
    """Import what `combine` returns from a file, because only then are edited commands seen."""
    numbers = itertools.count()

    def load(*recipes, without=""):
        path = tmp_path / f"shop_{next(numbers)}.py"
        path.write_text(combine(*recipes, without=without))
        spec = spec_from_file_location(path.stem, path)
        module = module_from_spec(spec)
        monkeypatch.setitem(sys.modules, path.stem, module)
        spec.loader.exec_module(module)
        return module

    return load


def half_deployed(old, new):
    """Return two copies with an order and a coupon. The first copy has the new release."""
    members = Members(old, old)
    members.members[0] = members.first.restarted(new)
    members.call_on(members.members[1], old.add, "ann", 3, "555")
    members.call_on(members.members[1], old.add_coupon, "may")
    assert len({member.fsm.history.checksum for member in members.members}) == 1
    return members


def finish(members):
    members.deploy(type(members.first.state))
    members.activate()
    return members.first.state


@pytest.mark.slow
def test_an_addition_can_be_used_after_the_activation(release):
    new = release(block(PAGE, "def pay")).Shop
    members = half_deployed(release().Shop, new)
    with pytest.raises(VersionError):
        members.call(new.pay, 0)
    shop = finish(members)
    members.call(new.pay, 0)
    assert shop.items[0].is_paid


@pytest.mark.slow
def test_a_new_argument_rolls_without_a_pause(release):
    new = release(block(PAGE, "price - discount")).Shop
    members = half_deployed(release().Shop, new)
    members.call(new.add, "bob", 4)
    shop = finish(members)
    members.call(new.add, "eve", 9, discount=2)
    assert [order.price for order in shop.items] == [3, 4, 7]


@pytest.mark.slow
def test_renamed_parts_keep_their_values(release):
    new = release(block(PAGE, "in place of items"), without="items").Shop
    members = half_deployed(release().Shop, new)
    members.call(new.add, customer="bob", price=4)
    assert [order.customer for order in finish(members).orders] == ["ann", "bob"]


@pytest.mark.slow
def test_a_renamed_command_is_the_same_command(release):
    new = release(block(PAGE, "in place of add"), without="add").Shop
    members = half_deployed(release().Shop, new)
    members.call(new.place, "bob", 4)
    assert [order.name for order in finish(members).items] == ["ann", "bob"]


@pytest.mark.slow
def test_a_removed_command_works_until_the_activation(release):
    new = release(block(PAGE, "removed=True")).Shop
    members = half_deployed(release().Shop, new)
    assert finish(members).coupons == ["may"]
    with pytest.raises(VersionError):
        members.call(new.add_coupon, "june")


@pytest.mark.slow
def test_a_changed_rule_holds_from_the_activation(release):
    new = release(block(PAGE, "self.entry.version >= 2")).Shop
    members = half_deployed(release().Shop, new)
    members.call(new.add_coupon, "june")
    shop = finish(members)
    members.call(new.add_coupon, "july")
    assert shop.coupons == ["may", "june", "JULY"]


def deploy_in_a_pause(members, new):
    """Take the guide's three steps, and return the new state."""
    members.call(ClusterState.begin_pause)
    members.deploy(new)
    members.activate()
    assert not members.first.fsm.is_paused
    return members.first.state


@pytest.mark.slow
@pytest.mark.parametrize(
    ("recipe", "arguments", "attribute", "expected"),
    [
        (
            NEW_TYPE,
            {"name": "bob", "price": Decimal(4)},
            "price",
            [Decimal("4.5"), Decimal(4)],
        ),
        (block(PAGE, 'Was(str, default="")'), {"name": "bob", "price": 4}, "fax", ["555", "none"]),
        (block(PAGE, "def split"), {"price": 4, "last": "kim"}, "last", ["lee", "kim"]),
        (
            block(PAGE, "def merge_contact"),
            {"name": "bob", "price": 4},
            "contact",
            ["ann lee, 555", "bob, "],
        ),
    ],
    ids=["type", "default", "split", "merge"],
)
def test_a_pause_converts_the_stored_orders(release, recipe, arguments, attribute, expected):
    old = release().Shop
    new = release(recipe).Shop
    members = Members(old, old)
    members.call(old.add, "ann lee", 450, "555")
    shop = deploy_in_a_pause(members, new)
    members.call(new.add, **arguments)
    assert [repr(getattr(order, attribute)) for order in shop.items] == list(map(repr, expected))


@pytest.mark.slow
def test_a_pause_drops_the_removed_values(release):
    old = release().Shop
    new = release(block(PAGE, "Removed(dropped=True)")).Shop
    members = Members(old, old)
    members.call(old.add, "ann", 3, "555")
    shop = deploy_in_a_pause(members, new)
    members.call(new.add, "bob", 4)
    assert [(order.name, order.fax) for order in shop.items] == [("ann", ""), ("bob", "")]
    with pytest.raises(VersionError):
        members.call(new.add, "eve", 5, "556")


@pytest.mark.slow
def test_the_release_without_marks_opens_only_converted_data(release):
    old = release().Shop
    clean = release(block(PAGE, "    price: Decimal\n")).Shop
    members = Members(old, old)
    members.call(old.add, "ann", 3)
    with pytest.raises(ReplicaFailedError, match="has another type"):
        members.first.restarted(clean)
    deploy_in_a_pause(members, release(NEW_TYPE).Shop)
    members.deploy(clean)
    members.call(clean.add, "bob", Decimal("4.5"))
    assert [repr(order.price) for order in members.first.state.items] == [
        "Decimal('0.03')",
        "Decimal('4.5')",
    ]


WITHOUT_FAX = """
@dataclass
class Order:
    name: str
    price: int

class Shop(StateMachine):
    version = 2

    @command
    def add(self, name: str, price: int) -> None:
        self.items.append(Order(name, price))
"""

WITHOUT_NAME = """
@dataclass
class Order:
    price: int
    first: str = ""
    last: str = ""
    fax: str = ""

class Shop(StateMachine):
    version = 2

    @command
    def add(self, price: int, first: str = "", last: str = "", fax: str = "") -> None:
        self.items.append(Order(price, first=first, last=last, fax=fax))
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("marked", "clean"),
    [(block(PAGE, "Removed(dropped=True)"), WITHOUT_FAX), (block(PAGE, "def split"), WITHOUT_NAME)],
    ids=["dropped", "split"],
)
def test_removed_lines_are_deleted_with_the_same_version_and_no_pause(release, marked, clean):
    old = release().Shop
    new = release(marked).Shop
    members = Members(old, old)
    members.call(old.add, "ann", 3)
    deploy_in_a_pause(members, new)
    members.members[0] = members.first.restarted(release(clean).Shop)
    members.call_on(members.members[1], new.add_coupon, "may")
    assert members.first.state.coupons == ["may"]
    assert finish(members).items[0].price == 3


@pytest.mark.slow
def test_an_edited_command_replays_nothing_without_its_version(release):
    old = release().Shop
    edited = block(PAGE, "self.coupons.append(code.upper())").replace("version = 2", "")
    members = Members(old, old)
    members.call(old.add_coupon, "may")
    with pytest.raises(ReplicaFailedError, match=r"add_coupon.*`version = 2` and `oldest = 1`"):
        members.replayed(release(edited).Shop)


@pytest.mark.slow
def test_the_manual_quotes_what_a_member_says_without_the_pause(release):
    member = Members(release().Shop).first.restarted(release(NEW_TYPE).Shop)
    text = (ROOT / "docs/changes/deploy-a-change.md").read_text("utf-8")
    assert f"\n> n3 serves nothing yet: {member.fsm.why_inactive}\n" in text


@pytest.mark.slow
def test_after_a_pause_commands_need_no_branch(release):
    old = release().Shop
    recipes = [block(PAGE, "self.coupons.append(code.upper())"), INDEX]
    new = release(*recipes).Shop
    members = Members(old, old)
    members.call(old.add, "ann", 3)
    members.call(old.add_coupon, "may")
    shop = deploy_in_a_pause(members, new)
    members.call(new.add, "ann", 4)
    members.call(new.add_coupon, "june")
    assert (shop.by_name, shop.coupons) == ({"ann": [0, 1]}, ["may", "JUNE"])


PUT = """
class Shop(StateMachine):
    @command
    def put(self, order: Order) -> None:
        self.items.append(order)
"""

WITH_TIME_AND_STATUS = """
class Status(Enum):
    OPEN = "open"
    CLOSED = "closed"

@dataclass
class Order:
    name: str
    price: int
    fax: str = ""
    due: datetime | None = None
    status: Status = Status.OPEN
"""


@pytest.mark.slow
def test_one_recipe_converts_a_unit_a_time_zone_and_an_enum(release):
    old = release(WITH_TIME_AND_STATUS, PUT)
    new = release(block(PAGE, "def to_mills"), PUT)
    members = Members(old.Shop, old.Shop)
    noon_in_summer = datetime.fromisoformat("2026-07-01T12:00")
    members.call(old.Shop.put, old.Order("ann", 450, due=noon_in_summer, status=old.Status.CLOSED))
    members.call(old.Shop.add, "bob", 3)
    shop = deploy_in_a_pause(members, new.Shop)
    members.call(new.Shop.add, "eve", 7)
    assert [(order.price, order.due, order.status) for order in shop.items] == [
        (4500, datetime(2026, 7, 1, 10, tzinfo=UTC), new.Status.SOLVED),
        (30, None, new.Status.OPEN),
        (7, None, new.Status.OPEN),
    ]


@pytest.mark.wide
async def test_a_waiting_task_with_a_version_gets_the_new_unit_and_its_other_number(
    release, tmp_path, monkeypatch, capsys
):
    first = release(WITH_TIME_AND_STATUS)
    second = release(block(PAGE, "def to_mills"))

    async def rafthttp(words):
        monkeypatch.setenv("RAFTHTTP_SECRET_FILE", str(tmp_path / "secret"))
        with Terminal(tmp_path) as terminal:
            await asyncio.to_thread(terminal.run, f"$ rafthttp {words} --url {node.address}\n")

    async with TypedNodes(tmp_path, first.Shop, 1) as nodes:
        node = nodes.running[0]
        await node.call(first.Shop.add, "ann", 3)
        await node.enqueue("print_labels", 450, 2)
        await rafthttp("release pause --drain")
        await nodes.stop(0)
        node = nodes.create(0, second.Shop)
        await run_python(block(PAGE, "def print_labels"), node=node, Mills=second.Mills)
        async with node:
            await until(lambda: "[4500, 4500]" in capsys.readouterr().out, "the task")
            assert (await node.read()).items[0].price == 30
    (backup,) = tmp_path.glob("*/migrations/*")
    assert open_backup(first.Shop, backup).items[0].price == 3

    monkeypatch.setitem(sys.modules, "shop", release(WITH_TIME_AND_STATUS, INDEX))
    monkeypatch.chdir(tmp_path)
    backup.rename("monday.tar.gz")
    (await run_python(block(PAGE, "open_backup"))).test_the_index_has_every_order()
