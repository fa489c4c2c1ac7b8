"""Each recipe of "Change your state" is applied to the page's first release, and deployed."""

import ast
import asyncio
import sys
from datetime import UTC, datetime
from decimal import Decimal

import pytest

from harness.pages import Terminal, block, run_python
from harness.servers.typed_nodes import TypedNodes
from harness.state.typed_members import Members
from harness.waiting import until
from rafthttp import ReplicaFailedError, VersionError
from rafthttp.features.cluster_state import ClusterState
from rafthttp.testing import open_backup

PAGE = "docs/how-to/building/release-a-change.md"
WITHOUT_PAUSE = "docs/how-to/building/release-without-a-pause.md"
FIRST = block(PAGE, "from dataclasses import")
INDEX = block(WITHOUT_PAUSE, "def fill_index")
NEW_TYPE = block(WITHOUT_PAUSE, "def to_euros")


def name_of(member):
    match member:
        case (
            ast.AnnAssign(ast.Name(name)) | ast.Assign([ast.Name(name), *_]) | ast.FunctionDef(name)
        ):
            return name


async def release(*recipes, without=""):
    """Return the first release, with the recipes' `Order` and their members of `Shop`."""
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
    return await run_python("\n".join(map(ast.unparse, [*imports, order, shop])))


async def half_deployed(new):
    """Return two copies with an order and a coupon. The first copy has the new release."""
    old = (await release()).Shop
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
@pytest.mark.varying
async def test_an_addition_can_be_used_after_the_activation():
    new = (await release(block(PAGE, "def pay"))).Shop
    members = await half_deployed(new)
    with pytest.raises(VersionError):
        members.call(new.pay, 0)
    shop = finish(members)
    members.call(new.pay, 0)
    assert shop.items[0].is_paid


@pytest.mark.slow
@pytest.mark.varying
async def test_renamed_parts_keep_their_values():
    new = (await release(block(PAGE, "in place of items"), without="items")).Shop
    members = await half_deployed(new)
    members.call(new.add, customer="bob", price=4)
    assert [order.customer for order in finish(members).orders] == ["ann", "bob"]


@pytest.mark.slow
@pytest.mark.varying
async def test_a_renamed_command_is_the_same_command():
    new = (await release(block(PAGE, "in place of add"), without="add")).Shop
    members = await half_deployed(new)
    members.call(new.place, "bob", 4)
    assert [order.name for order in finish(members).items] == ["ann", "bob"]


@pytest.mark.slow
@pytest.mark.varying
async def test_removed_parts_work_until_the_activation():
    new = (await release(block(PAGE, "Removed(dropped=True)"))).Shop
    members = await half_deployed(new)
    assert (members.first.state.items[0].fax, members.first.state.coupons) == ("555", ["may"])
    shop = finish(members)
    members.call(new.add_coupon, "june")
    assert (shop.items[0].fax, shop.coupons) == ("", [])
    with pytest.raises(VersionError):
        members.call(new.add, "bob", 4, "556")


async def test_a_removed_command_works_until_the_activation():
    new = (await release(block(PAGE, "removed=True"))).Shop
    members = await half_deployed(new)
    assert finish(members).coupons == ["may"]
    with pytest.raises(VersionError):
        members.call(new.add_coupon, "june")


@pytest.mark.slow
@pytest.mark.varying
async def test_the_query_answers_before_and_after_the_index_is_filled():
    page = await release(INDEX, block(WITHOUT_PAUSE, "def orders_of"))
    members = await half_deployed(page.Shop)
    assert members.call(page.Shop.orders_of, "ann") == [page.Order("ann", 3, "555")]
    shop = finish(members)
    members.call(page.Shop.add, "ann", 4)
    assert shop.by_name == {"ann": [0, 1]}
    assert [order.price for order in members.call(page.Shop.orders_of, "ann")] == [3, 4]


@pytest.mark.slow
@pytest.mark.varying
async def test_the_release_without_marks_opens_only_migrated_data():
    clean = (await release(block(PAGE, "    price: Decimal\n"))).Shop
    members = await half_deployed((await release(NEW_TYPE)).Shop)
    with pytest.raises(ReplicaFailedError, match="has another type"):
        members.first.restarted(clean)
    finish(members)
    members.deploy(clean)
    members.call(clean.add, "bob", Decimal("4.5"))
    assert [repr(order.price) for order in members.first.state.items] == [
        "Decimal('0.03')",
        "Decimal('4.5')",
    ]


@pytest.mark.slow
@pytest.mark.varying
async def test_one_call_serves_before_and_after_a_split():
    new = (await release(block(WITHOUT_PAUSE, "def split"))).Shop
    members = await half_deployed(new)
    members.call(new.add, 4, first="bob", last="lee")
    assert members.first.state.items[1].name == "bob lee"
    shop = finish(members)
    members.call(new.add, 5, first="eve", last="kim")
    names = [(order.name, order.first, order.last) for order in shop.items]
    assert names == [("", "ann", ""), ("", "bob", "lee"), ("", "eve", "kim")]


@pytest.mark.slow
@pytest.mark.varying
@pytest.mark.parametrize(
    ("recipe", "attribute", "expected"),
    [
        (block(PAGE, 'Was(str, default="")'), "fax", ["555", "", "none"]),
        (block(WITHOUT_PAUSE, "def merge_contact"), "contact", ["ann, 555", "bob, ", "eve, "]),
    ],
    ids=["default", "merge"],
)
async def test_a_new_default_or_a_merge_holds_from_the_activation(recipe, attribute, expected):
    new = (await release(recipe)).Shop
    members = await half_deployed(new)
    members.call(new.add, "bob", 4)
    shop = finish(members)
    members.call(new.add, "eve", 5)
    assert [getattr(order, attribute) for order in shop.items] == expected


async def test_a_changed_rule_holds_from_the_activation():
    new = (await release(block(WITHOUT_PAUSE, "code = code.upper()"))).Shop
    members = await half_deployed(new)
    shop = finish(members)
    members.call(new.add_coupon, "june")
    assert shop.coupons == ["may", "JUNE"]


def deploy_in_a_pause(members, new):
    """Take the guide's three steps, and return the new state."""
    members.call(ClusterState.begin_pause)
    members.deploy(new)
    members.activate()
    assert not members.first.fsm.is_paused
    return members.first.state


@pytest.mark.slow
@pytest.mark.varying
@pytest.mark.parametrize(
    ("recipe", "arguments", "attribute", "expected"),
    [
        (
            block(PAGE, "def to_euros"),
            {"name": "bob", "price": Decimal(4)},
            "price",
            [Decimal("4.5"), Decimal(4)],
        ),
        (block(PAGE, "def to_mills"), {"name": "bob", "mills": 7}, "mills", [4500, 7]),
        (block(PAGE, "def split"), {"price": 4, "last": "kim"}, "last", ["lee", "kim"]),
        (
            block(PAGE, "def merge_contact"),
            {"name": "bob", "price": 4},
            "contact",
            ["ann lee, 555", "bob, "],
        ),
    ],
    ids=["type", "unit", "split", "merge"],
)
async def test_a_pause_converts_the_stored_orders(recipe, arguments, attribute, expected):
    old = (await release()).Shop
    new = (await release(recipe)).Shop
    members = Members(old, old)
    members.call(old.add, "ann lee", 450, "555")
    shop = deploy_in_a_pause(members, new)
    members.call(new.add, **arguments)
    assert [repr(getattr(order, attribute)) for order in shop.items] == list(map(repr, expected))


@pytest.mark.slow
async def test_after_a_pause_commands_need_no_branch():
    old = (await release()).Shop
    recipes = [block(PAGE, "code.upper()"), block(PAGE, "def fill_index")]
    new = (await release(*recipes)).Shop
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

WITH_STATUS = """
class Status(Enum):
    OPEN = "open"
    CLOSED = "closed"

@dataclass
class Order:
    name: str
    price: int
    fax: str = ""
    status: Status = Status.OPEN
"""


@pytest.mark.slow
@pytest.mark.varying
async def test_a_pause_renames_one_value_of_an_enum():
    old = await release(WITH_STATUS, PUT)
    new = await release(block(PAGE, "def to_status"), PUT)
    members = Members(old.Shop, old.Shop)
    for status in old.Status:
        members.call(old.Shop.put, old.Order("ann", 3, status=status))
    shop = deploy_in_a_pause(members, new.Shop)
    members.call(new.Shop.add, "bob", 4)
    expected = [new.Status.OPEN, new.Status.SOLVED, new.Status.OPEN]
    assert [order.status for order in shop.items] == expected


@pytest.mark.slow
@pytest.mark.varying
async def test_a_pause_gives_each_time_its_zone():
    recipe = block(PAGE, "def add_time_zones")
    old = await release(recipe.partition("class Shop")[0], PUT)
    new = await release(recipe, PUT)
    members = Members(old.Shop, old.Shop)
    noon_in_summer = datetime.fromisoformat("2026-07-01T12:00")
    members.call(old.Shop.put, old.Order("ann", 3, due=noon_in_summer))
    members.call(old.Shop.add, "bob", 4)
    shop = deploy_in_a_pause(members, new.Shop)
    assert [order.due for order in shop.items] == [datetime(2026, 7, 1, 10, tzinfo=UTC), None]


@pytest.mark.wide
async def test_a_view_and_a_waiting_task_outlast_the_change_of_a_type(tmp_path, monkeypatch):
    page = await release()
    tasks = []
    prices = []

    def declare(_, node):
        async def receipt(order: page.Order) -> None:
            prices.append(order.price)

        tasks.append(node.task(receipt))

    async def rafthttp(words):
        monkeypatch.setenv("RAFTHTTP_SECRET_FILE", str(tmp_path / "secret"))
        with Terminal(tmp_path) as terminal:
            await asyncio.to_thread(terminal.run, f"$ rafthttp {words} --url {node.address}\n")

    async with TypedNodes(tmp_path, page.Shop, 1, declare) as nodes:
        node = nodes.running[0]
        await node.call(page.Shop.add, "ann", 3)
        await rafthttp("backup monday.tar.gz")
        await rafthttp("release hold")
        await node.enqueue(tasks[0], page.Order("ann", 3), delay=1)
        await nodes.stop(0)
        page = await release(NEW_TYPE)
        node = await nodes.start(0, page.Shop)
        view = block(WITHOUT_PAUSE, 'Decimal("4.50")')
        await run_python(view, node=node, Decimal=Decimal, Shop=page.Shop)
        with pytest.raises(VersionError):
            await node.call(page.Shop.add, "eve", Decimal("4.505"))
        await rafthttp("release activate")
        await run_python(view, node=node, Decimal=Decimal, Shop=page.Shop)
        await until(lambda: prices, "the task")
        prices += [order.price for order in (await node.read()).items]
    assert prices == [Decimal("0.03"), Decimal("0.03"), 4.5, 4.5]
    assert {type(price) for price in prices} == {Decimal}
    (backup,) = tmp_path.glob("*/migrations/*")
    assert len(open_backup((await release()).Shop, backup).items) == 2

    monkeypatch.setitem(sys.modules, "shop", await release(INDEX))
    monkeypatch.chdir(tmp_path)
    (await run_python(block(PAGE, "open_backup"))).test_the_index_has_every_order()
