"""The search finds the names in a function, and in the helpers that it calls by name."""

from dataclasses import dataclass
from functools import cache, partial
from types import ModuleType

import pytest

from rafthttp.state.marks.mentions import find_mentions


def tidy(guest):
    guest.city = guest.city.strip()


def run(step, guest):
    step(guest)


@dataclass
class Guest:
    def tidy_up(self):
        tidy(self)


CACHED = partial(cache(tidy))
PACKAGE = ModuleType("package")
PACKAGE.tidy = tidy

WAYS = {
    "itself": tidy,
    "helper": lambda guest: run(tidy, guest),
    "cached helper": lambda guest: CACHED(guest),
    "module": lambda guest: PACKAGE.tidy(guest),
    "method": lambda guest: guest.tidy_up(),
}


@pytest.mark.parametrize("function", WAYS.values(), ids=WAYS)
def test_an_attribute_is_found_only_if_the_code_names_it(function):
    names = find_mentions(function, [Guest])

    assert "city" in names
    assert "email" not in names
