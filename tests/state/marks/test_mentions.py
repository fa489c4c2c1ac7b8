"""The search of a migration knows when it has not read all the code that the migration may run."""

import logging
import re
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from functools import cache, partial, singledispatch, wraps
from types import ModuleType, SimpleNamespace

import pytest
from pydantic import BaseModel

from harness.state.converted_shops import ORDER_MAKERS, shop_of
from rafthttp.state.marks.mentions import find_mentions, may_call_unsearched


def move(guest):
    guest.emails = [guest.email]


def tidy(guest):
    guest.city = guest.city.strip()


def run(step, guest):
    step(guest)


def run_module(module, guest):
    module.step(guest)


def with_default(guest, step=move):
    step(guest)


def moving_first(function):
    @wraps(function)
    def wrapper(guest):
        move(guest)
        function(guest)

    return wrapper


def with_import(guest):
    from harness.state.converted_shops import split

    split(guest)


class Upgrader:
    def run(self, guest):
        move(guest)


class MovesAtOnce:
    def __init__(self, guest):
        move(guest)


class Tier(Enum):
    GOLD = "gold"


class Card(BaseModel):
    tier: Tier = Tier.GOLD


@dataclass
class Address:
    city: str = ""


@dataclass
class Printed:
    email: str

    def __str__(self):
        return self.email


STEPS = [move]
BY_NAME = {"steps": (move,)}
UPGRADER = Upgrader()
SPACE = SimpleNamespace(step=move)
BOUND = partial(run, move)
WRAPPED = moving_first(tidy)
CACHED = cache(tidy)
DISPATCH = singledispatch(tidy)
DISPATCH.register(int, move)
PACKAGE = ModuleType("package")
PACKAGE.tidy = tidy
PACKAGE.inner = ModuleType("package.inner")
PACKAGE.inner.step = move
INNER = PACKAGE.inner
RATES = {"EUR": [Decimal(1), Tier.GOLD]}
SPACES = re.compile(" +")
LOG = logging.getLogger(__name__)
SHOP_CLASSES = [shop_of(int), *(make(int, city=str) for make in ORDER_MAKERS.values())]

HIDDEN = {
    "list": lambda guest: [step(guest) for step in STEPS],
    "dictionary": lambda guest: BY_NAME["steps"][0](guest),
    "object": lambda guest: UPGRADER.run(guest),
    "namespace": lambda guest: SPACE.step(guest),
    "constructor": lambda guest: MovesAtOnce(guest),
    "partial": lambda guest: BOUND(guest),
    "default": lambda guest: with_default(guest),
    "decorator": lambda guest: WRAPPED(guest),
    "decorated migration": WRAPPED,
    "dispatch": lambda guest: DISPATCH(guest),
    "inner module": lambda guest: PACKAGE.inner.step(guest),
    "passed module": lambda guest: run_module(INNER, guest),
    "import": with_import,
    "computed name": lambda guest: globals()["MOVE".lower()](guest),
}
PLAIN = {
    "helper": lambda guest: run(tidy, guest),
    "cached helper": lambda guest: CACHED(guest),
    "module": lambda guest: PACKAGE.tidy(guest),
    "constants": lambda guest: (RATES["EUR"], SPACES.sub("", guest.city), Tier.GOLD),
    "classes": lambda guest: (Card(), replace(Address(), city=guest.city)),
    "library": lambda guest: LOG.info(re.escape(str(datetime.fromtimestamp(guest.price, UTC)))),
    "state": lambda shop: shop.enqueue("remind", shop.value, shop.entry.time),
}


@pytest.mark.parametrize("migrate", HIDDEN.values(), ids=HIDDEN)
def test_code_that_the_search_does_not_read_is_noticed(migrate):
    assert "email" not in find_mentions(migrate, SHOP_CLASSES)
    assert may_call_unsearched(migrate, SHOP_CLASSES)


@pytest.mark.parametrize("migrate", PLAIN.values(), ids=PLAIN)
def test_helpers_constants_and_libraries_leave_no_doubt(migrate):
    assert not may_call_unsearched(migrate, SHOP_CLASSES)


def test_a_special_method_of_a_stored_class_runs_without_its_name():
    assert may_call_unsearched(lambda guest: f"{guest}", [Printed])
    assert not may_call_unsearched(lambda guest: f"{guest}", [Address])


def test_a_class_whose_module_is_no_text_can_be_searched():
    class Contract:  # as the interfaces of zope
        __module__ = property(lambda _: "contracts")

        def check(self, guest):
            move(guest)

    contract = Contract()
    assert may_call_unsearched(lambda guest: contract.check(guest), SHOP_CLASSES)
