"""A corrected migration, converter or helper is another release, and other edits are none."""

import importlib
import py_compile
import sys
from itertools import count

import pytest

FILES = {
    "__init__": "",
    "rates": "CENTS = 100\nUNUSED = 11",
    "texts": "def clean(text): return text.strip()\ndef unused(): return 12",
    "money": "from .rates import CENTS\ndef to_euros(cents): return cents / CENTS",
    "shop": """
from __future__ import annotations
from dataclasses import dataclass
from typing import Annotated
from rafthttp import StateMachine, Was, command, migration
from . import texts
from .money import to_euros

Price = Annotated[float, Was(int, convert=to_euros, back=lambda euros: round(euros * 1e2))]

@dataclass
class Order:
    price: Price
    name: str

    @property
    def label(self): return self.name.title()

class Shop(StateMachine):
    version = 2
    orders: list[Order]

    @command
    def rate(self, stars: Annotated[str, Was(int, convert=hex)]) -> int:
        return 13

    @migration(version=2)
    def tidy(self):
        for order in self.orders:  # all
            order.name = last_word(texts.clean(order.label))
        self._sort()

    def _sort(self): self.orders.reverse()

def last_word(text): return text.split()[1]
""",
}


@pytest.fixture
def load(tmp_path, monkeypatch):
    """Imports the package with one edit, and returns its state machine."""
    monkeypatch.syspath_prepend(tmp_path)
    numbers = count()

    def load(old="", new="", compiled=()):
        assert any(old in text for text in FILES.values())
        package = tmp_path / f"edited_shop_{next(numbers)}"
        package.mkdir()
        for name, text in FILES.items():
            path = package / f"{name}.py"
            path.write_text(text.replace(old, new))
            if name in compiled:
                py_compile.compile(path, path.with_suffix(".pyc"))
                path.unlink()
        importlib.invalidate_caches()
        return importlib.import_module(f"{package.name}.shop").Shop

    yield load
    for name in [name for name in sys.modules if name.startswith("edited_shop_")]:
        del sys.modules[name]


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("in self.orders", "in self.orders[:5]"),
        ("[1]", "[-1]"),
        ("reverse", "clear"),
        ("title", "upper"),
        ("strip", "lstrip"),
        ("cents /", "cents //"),
        ("CENTS = 100", "CENTS = 10"),
        ("1e2", "1e3"),
        ("hex", "str"),
    ],
)
def test_a_correction_changes_the_checksum(load, old, new):
    assert load(old, new)._define().source not in ("", load()._define().source)


@pytest.mark.parametrize(
    ("old", "new"), [("11", "0"), ("12", "0"), ("13", "0"), ("# all", "\n"), ("\n", "\r\n")]
)
def test_other_edits_keep_the_checksum(load, old, new):
    assert load(old, new)._define().source == load()._define().source != ""


def test_files_that_are_replaced_after_the_import_do_not_count(load, tmp_path):
    shop = load()
    for path in tmp_path.glob("*/*.py"):
        path.write_text("")
    assert shop._define().source == load()._define().source != ""


@pytest.mark.parametrize("compiled", [FILES, ["money"]], ids=["all", "a helper"])
def test_a_process_that_lacks_source_has_no_checksum(load, compiled):
    assert load(compiled=compiled)._define().source == ""


@pytest.mark.parametrize("is_loaded", [False, True])
def test_a_lazy_import_gives_the_usual_checksum(load, is_loaded):
    usual = load()._define().source
    shop = load("from . import texts", "lazy from . import texts")
    if is_loaded:
        importlib.import_module(shop.__module__.replace(".shop", ".texts"))
    assert shop._define().source == usual != ""


def test_a_lazy_import_of_a_library_keeps_the_checksum(load):
    helper = "import tabnanny\ndef last_word(text): return tabnanny.text"
    usual = "def last_word(text): return text.split()[1]"
    lazy = load(usual, f"lazy {helper}")._define().source
    assert lazy == load(usual, helper)._define().source != ""
