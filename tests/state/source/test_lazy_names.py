"""A lazy import is no edit, hides no edit, and closes no cycle of imports."""

import importlib
import itertools
import logging
import py_compile
import sys

import pytest

from harness.servers.typed_nodes import TypedNodes
from harness.state.typed_members import Members
from rafthttp.state.encoding.schema import sources_differ

SHOP = """
from rafthttp import Node, StateMachine, command
IMPORT

class Shop(StateMachine):
    total: int = 0

    @command
    def buy(self, count: int) -> None:
        self.total += FEE(count)

    @command
    def reset(self) -> None:
        self.total = 0
"""
FILES = {
    "__init__": "",
    "rates": "RATE = 2",
    "prices": "LAZY from . import rates\ndef fee(count): return rates.RATE * count",
    "tools/__init__": "LAZY from .fee import fee",
    "tools/fee": "LAZY from ..rates import RATE\ndef fee(count): return RATE * count",
    "shop": SHOP,
}
WAYS = {
    "a name": ("LAZY from PACKAGE.prices import fee", "fee"),
    "a module of a package": ("LAZY from . import prices", "prices.fee"),
    "dotted names": (
        "LAZY import PACKAGE.prices\nLAZY import PACKAGE.rates",
        "PACKAGE.prices.fee",
    ),
    "another name": ("LAZY import PACKAGE.prices as costs", "costs.fee"),
    "a name that a package passes on": ("LAZY from .tools import fee", "fee"),
    "an attribute that a package passes on": ("LAZY from . import tools", "tools.fee"),
    "a list": ("LISTED\nfrom PACKAGE.prices import fee", "fee"),
}


@pytest.fixture
def load(tmp_path, monkeypatch):
    """Returns a function that imports the shop from a new package."""
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    names = (f"lazy_shop_{tmp_path.name[-9:]}_{number}" for number in itertools.count())

    def load(*edits, way="a module of a package", is_lazy=True, compiled=(), **files):
        package = next(names)
        words = [
            *edits,
            *zip(("IMPORT", "FEE"), WAYS[way], strict=True),
            ("LAZY ", "lazy " if is_lazy else ""),
            ("LISTED", "__lazy_modules__ = ['PACKAGE.prices']" if is_lazy else ""),
            ("PACKAGE", package),
        ]
        for name, text in (FILES | files).items():
            for old, new in words:
                text = text.replace(old, new)
            path = tmp_path / package / f"{name}.py"
            path.parent.mkdir(exist_ok=True)
            path.write_text(text)
            if name in compiled:
                py_compile.compile(path, path.with_suffix(".pyc"))
                path.unlink()
        importlib.invalidate_caches()
        return importlib.import_module(f"{package}.shop").Shop

    yield load
    for name in [name for name in sys.modules if name.startswith("lazy_shop_")]:
        del sys.modules[name]


def checksums(shop):
    return {piece.name: piece.checksum for piece in shop._define().command_pieces}


def refusal(first, second):
    members = Members(first)
    members.deploy(second)
    return members.first.fsm.rules.of[""].why_too_old


@pytest.mark.parametrize("way", WAYS)
def test_a_lazy_import_gives_the_checksums_of_an_ordinary_one(load, way):
    usual, lazy = load(way=way, is_lazy=False), load(way=way)

    assert checksums(lazy) == checksums(usual)
    assert checksums(lazy).keys() == {"buy", "reset", "fee", "RATE"}
    members = Members(lazy)
    members.call(lazy.buy, 3)
    assert members.first.state.total == 6


@pytest.mark.parametrize("way", WAYS)
def test_an_edit_behind_a_lazy_import_is_found(load, way):
    assert "in `RATE`" in refusal(load(way=way), load(("RATE = 2", "RATE = 3"), way=way))


def test_the_checksums_are_the_same_if_all_imports_are_lazy(load):
    usual = checksums(load(is_lazy=False))
    mode = sys.get_lazy_imports()
    sys.set_lazy_imports("all")
    try:
        shop = load(is_lazy=False)
        assert shop.__module__.replace(".shop", ".prices") not in sys.modules
        assert checksums(shop) == usual
    finally:
        sys.set_lazy_imports(mode)


def test_a_lazy_module_may_import_the_node_that_uses_it(load):
    shop = load(
        shop=f"{SHOP}\nnode = Node(Shop)", prices=f"from .shop import node\n{FILES['prices']}"
    )
    assert checksums(shop) == checksums(load(is_lazy=False))


def test_the_module_of_a_task_is_left_out_as_with_an_ordinary_import(load):
    enqueue = ("self.total += FEE(count)", "self.enqueue(FEE, count)")
    assert checksums(load(enqueue)) == checksums(load(enqueue, is_lazy=False))


def test_a_library_stays_unloaded(load):
    shop = load(("IMPORT", "lazy import tabnanny"), ("FEE", "tabnanny.check"))
    assert checksums(shop).keys() == {"buy", "reset"}
    assert "tabnanny" not in sys.modules


BASE = """
from rafthttp import StateMachine, command

class Base(StateMachine):
    total: int = 0

    def fee(self, count): return count
"""
IN_BASE = [("IMPORT", "from .base import Base"), ("Shop(StateMachine)", "Shop(Base)")]
WITHOUT_SOURCE = {
    "a helper": ([], {"compiled": ["prices"]}, "prices has no source file"),
    "a failed import": ([], {"prices": "1 / 0"}, "ZeroDivisionError"),
    "a base": (
        [*IN_BASE, ("FEE", "self.fee")],
        {"base": BASE, "compiled": ["base"]},
        "base has",
    ),
}


@pytest.mark.parametrize(("edits", "files", "cause"), WITHOUT_SOURCE.values(), ids=WITHOUT_SOURCE)
def test_beside_a_command_without_source_the_others_are_checked(load, edits, files, cause):
    first = load(*edits, **files)
    edited = load(*edits, ("self.total = 0", "self.total = 1"), **files)

    assert checksums(first).keys() == {"reset"}
    assert cause in first._define().command_source.unread["buy"]
    assert "Shop.reset() has changed" in refusal(first, edited)
    assert sources_differ(first._define().compared_source, edited._define().compared_source)


def test_a_process_that_lacks_some_source_has_the_same_release(load):
    whole, partial = load(), load(compiled=["prices"])

    assert refusal(whole, partial) is None
    assert refusal(partial, whole) is None
    assert not sources_differ(whole._define().compared_source, partial._define().compared_source)


@pytest.mark.slow
async def test_the_start_names_a_command_without_source(load, tmp_path, caplog):
    with caplog.at_level(logging.WARNING, "rafthttp.node"):
        async with TypedNodes(tmp_path, load(compiled=["prices"]), size=1):
            assert "Shop.buy() for mistakes or for edits, because the module" in caplog.text
