"""A default that varies is refused before the first write, and a change can be accepted."""

import importlib.util
import itertools
import sys
import types
import uuid
from datetime import datetime

import msgspec
import pytest

from harness.state.typed_members import Members
from harness.waiting import until
from rafthttp import Node, ReplicaFailedError, StateMachine, command
from rafthttp.state.encoding.varying import VaryingDefaults

VARIABLE = "RAFTHTTP_ACCEPT_DEFAULTS"
HEAD = """
import dataclasses, os, random, secrets, time, uuid, attrs, msgspec, typing
import datetime as dt
from datetime import UTC, date, datetime, timedelta
from typing import Annotated, Any
from uuid import UUID, uuid4 as new_id
from pydantic import BaseModel, Field
from rafthttp import StateMachine, command
TODAY = date.today()
FIXED = UUID("2f1c8a52-6f0e-4b7e-9a55-0d6a3c1e7b42")
def stamp(): return datetime.now(UTC)
"""
SHOP = """
class Shop(StateMachine):
    orders: list[Order]
    @command
    def order(self, order: Order) -> None: self.orders.append(order)
"""
MODEL = "class Order(BaseModel):\n    at: Any = %s" + SHOP
PLACES = {
    "model": MODEL,
    "Field": "class Order(BaseModel):\n    at: Any = Field(%s, title='a')" + SHOP,
    "Annotated": "class Order(BaseModel):\n    at: Annotated[Any, Field(default=%s)]" + SHOP,
    "base": "class Base(BaseModel):\n    at: Any = %s\nclass Order(Base): pass" + SHOP,
    "dataclass": "@dataclasses.dataclass\nclass Order:\n    at: Any = %s" + SHOP,
    "attrs": "@attrs.define\nclass Order:\n    at: Any = attrs.field(default=%s)" + SHOP,
    "Struct": "class Order(msgspec.Struct):\n    at: Any = %s" + SHOP,
    "NamedTuple": "class Order(typing.NamedTuple):\n    at: Any = %s" + SHOP,
    "field": "class Shop(StateMachine):\n    at: Any = %s",
    "argument": "class Shop(StateMachine):\n    @command\n    def do(self, n=1, at=%s): pass",
}
VARYING = [
    "datetime.now()",
    "dt.datetime.now(UTC) + timedelta(days=30)",
    "date.today()",
    "TODAY",
    "int(time.time())",
    "time.strftime('%Y')",
    "new_id()",
    "uuid.uuid8()",
    "f'id-{uuid.uuid4().hex}'",
    "secrets.token_hex(8)",
    "random.random()",
    "stamp()",
    "time.process_time()",
    "random.Random().random()",
    "random.SystemRandom().randint(1, 9)",
]
CONSTANT = [
    "datetime(2030, 1, 1)",
    "datetime.max",
    "FIXED",
    "uuid.uuid5(FIXED, 'a')",
    "time.strftime('%Y', time.gmtime(0))",
    "os.environ.get('PATH', str(new_id()))",
    "FIXED or new_id()",
    "random.Random(7).random()",
    "None",
    "1.5",
]
_numbers = itertools.count()


@pytest.fixture
def load(tmp_path, monkeypatch):
    def load(source):
        path = tmp_path / f"program_{next(_numbers)}.py"
        path.write_text(HEAD + source)
        spec = importlib.util.spec_from_file_location(path.stem, path)
        module = importlib.util.module_from_spec(spec)
        monkeypatch.setitem(sys.modules, path.stem, module)
        spec.loader.exec_module(module)
        return module

    monkeypatch.delenv(VARIABLE, raising=False)
    return load


def varying(module):
    finder = VaryingDefaults()
    defaults = module.Shop._define().defaults()
    return [one.name for one in defaults if finder.cause(one.owner, one.name, one.value)]


@pytest.mark.parametrize("place", PLACES)
def test_a_varying_default_is_found_wherever_it_stands(load, place):
    for text in ("date.today()", "stamp()"):
        assert varying(load(PLACES[place] % text)) == ["at"]
    assert varying(load(PLACES[place] % "FIXED")) == []


@pytest.mark.slow
def test_clocks_and_random_values_are_found_and_constants_are_not(load):
    now = datetime.now()  # noqa: DTZ005 - as the programs write it
    by_chance = [f"dt.{repr(now).removeprefix('datetime.')}", f"dt.date{now.timetuple()[:3]}"]
    texts = [*VARYING, *CONSTANT, *by_chance, repr(now.timestamp())]
    assert [one for one in texts if varying(load(PLACES["field"] % one))] == VARYING
    assert varying(load(MODEL % "Field(default_factory=lambda: datetime.now())")) == []
    assert varying(load(MODEL % "Field(1, examples=[datetime.now()])")) == []


def test_a_varying_default_is_found_behind_a_lazy_import(load):
    module = load("lazy from datetime import date as Day\n" + PLACES["field"] % "Day.today()")
    assert varying(module) == ["at"]


def test_a_default_that_names_a_failing_lazy_import_is_refused_with_the_cause(load):
    default = "[absent.now() for _ in ()] + [1]"
    module = load("lazy import absent\n" + PLACES["field"] % default)
    cause = VaryingDefaults().cause(module.Shop, "at", [1])
    assert "the import of absent raises ModuleNotFoundError" in cause


async def order(module, directory, *, takes_snapshot=False):
    async with Node(module.Shop, data_dir=directory) as node:
        await until(lambda: not node._typed.fsm.rules.differ, "the release is active")
        await node.call(module.Shop.order, module.Order())
        if takes_snapshot:
            await node.raft.snapshot()
        return [one.at for one in node.state.orders]


@pytest.mark.slow
async def test_only_a_node_that_keeps_its_data_refuses_and_the_correction_starts(load, tmp_path):
    wrong = load(MODEL % "datetime.now()")
    with pytest.raises(ReplicaFailedError, match=r"default of Order\.at is datetime\.now\(\)"):
        await order(wrong, tmp_path / "data")
    assert len(await order(wrong, None)) == 1
    assert await order(load(MODEL % "None"), tmp_path / "data") == [None]
    later = load(MODEL % "None\n    id: UUID = new_id()")
    with pytest.raises(ReplicaFailedError, match=r"default of Order\.id is new_id\(\)"):
        await order(later, tmp_path / "data")


@pytest.mark.slow
async def test_a_new_id_of_another_library_is_refused_and_data_with_one_still_open(
    load, tmp_path, monkeypatch
):
    bson = types.ModuleType("bson")
    bson.ObjectId = lambda given=None: given or uuid.uuid4().hex
    monkeypatch.setitem(sys.modules, "bson", bson)
    source = "from bson import ObjectId\n" + MODEL
    assert await order(load(source % "ObjectId('a')"), tmp_path / "fixed") == ["a"]
    wrong = load(source % "ObjectId()")
    with pytest.raises(ReplicaFailedError, match=r"Order\.at is ObjectId\(\).*Use None or a"):
        await order(wrong, tmp_path / "data")

    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(VaryingDefaults, "cause", lambda *_: None)
        stored = await order(wrong, tmp_path / "data")
    monkeypatch.setenv(VARIABLE, "Order.at")
    assert (await order(load(source % "ObjectId()"), tmp_path / "data"))[:1] == stored


@pytest.mark.slow
@pytest.mark.parametrize("has_snapshot", [False, True])
@pytest.mark.parametrize("correction", ["None", "Field(default_factory=datetime.now)"])
async def test_an_accepted_correction_opens_the_data_and_then_needs_no_variable(
    load, tmp_path, monkeypatch, correction, has_snapshot
):
    data, wrong, right = tmp_path / "data", load(MODEL % "datetime.now()"), load(MODEL % correction)
    monkeypatch.setenv(VARIABLE, "Order.at")
    await order(wrong, data)
    monkeypatch.delenv(VARIABLE)
    stored = await order(wrong, data, takes_snapshot=has_snapshot)  # the data have this default
    with pytest.raises(Exception, match=f"start with {VARIABLE}=Order.at until"):
        await order(right, data)
    monkeypatch.setenv(VARIABLE, "Order.at")
    assert (await order(right, data, takes_snapshot=True))[:2] == stored
    monkeypatch.delenv(VARIABLE)
    assert (await order(right, data))[:2] == stored


def release(default, **options):
    class Order(msgspec.Struct, **options):
        count: int = default

    class Shop(StateMachine):
        orders: list[Order]
        last: int = default

        @command
        def order(self, order: Order, last: int = default) -> None:
            self.orders.append(order)
            self.last = last

    return Shop, Order


@pytest.mark.slow
@pytest.mark.parametrize("format_number", [2, 1])
@pytest.mark.parametrize(
    "typed", [str, str.lower, lambda text: f' "{text.replace(",", ", ")}," ', lambda t: t + " a.b"]
)
def test_the_refusal_names_all_changed_defaults_and_no_value_changes(
    monkeypatch, format_number, typed
):
    (old, old_order), (new, _) = release(1), release(2)
    members = Members(old, format_number=format_number)
    members.call(old.order, old_order())
    monkeypatch.setenv(VARIABLE, "Shop.last")
    with pytest.raises(ReplicaFailedError, match="has another default") as refusal:
        members.replayed(new)
    names = str(refusal.value).partition(f"{VARIABLE}=")[2].split()[0]
    assert {"Shop.last", "Shop.order.last"} < set(names.split(","))
    monkeypatch.setenv(VARIABLE, typed(names))
    for member in (members.replayed(new), members.first.restarted(new)):
        assert (member.state.orders[0].count, member.state.last) == (1, 1)
    members.members = [member]
    members.apply(member.fsm.activation())
    monkeypatch.delenv(VARIABLE)
    assert not member.restarted().fsm.rules.differ


def test_a_change_is_never_accepted_if_format_1_has_left_out_the_old_default(monkeypatch):
    (old, old_order), (new, _) = release(1, omit_defaults=True), release(2, omit_defaults=True)
    members = Members(old, format_number=1)
    members.call(old.order, old_order())
    names = "Shop.last Shop.order.last Shop.orders.count Shop.order.order.count"
    monkeypatch.setenv(VARIABLE, names)
    with pytest.raises(ReplicaFailedError, match="count has another default"):
        members.replayed(new)
