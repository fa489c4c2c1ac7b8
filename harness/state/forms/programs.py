"""`Sample`: one generated type, and the programs that store it."""

import random
from typing import NamedTuple

from harness.state.forms.leaves import LEAVES
from harness.state.forms.nestings import NESTINGS

_DEPTH_MAX = 4

_HEAD = """
from collections.abc import Mapping
from dataclasses import dataclass
from decimal import Decimal
from typing import *
import msgspec
from rafthttp import Removed, Renamed, StateMachine, Was, command, query
from rafthttp.state.values.columns import ROWS_MIN

def append_digit(number):
    return 10 * number + 1

def count():
    return ROWS_MIN if {is_long} else 1

{leaf}

def make_0(leaf):
    return leaf()
"""

_LEVEL = """
{declarations}

def make_{number}(leaf):
    inner = lambda: make_{inner}(leaf)
    return {value}
"""

_MACHINE = """
make = make_{depth}

class Base{parameters}(StateMachine):
    values: list[{stored}]

    @command
    def put(self, value: {stored}) -> {stored}:
        self.values.append(value)
        return value

class Shop(Base{arguments}):
    version = {version}
"""


class Sample(NamedTuple):
    """A leaf in some forms.

    Attributes:
        nestings: their names, from the innermost on.
        is_generic: whether the type is the argument of a generic state machine.
    """

    leaf: str
    nestings: tuple[str, ...]
    is_generic: bool = False

    def __str__(self):
        return "-".join([self.leaf, *self.nestings, *["generic"] * self.is_generic]).replace(
            " ", "_"
        )

    @property
    def may_be_refused(self):
        """Whether the mark of version 2 stands in a form that need not apply it."""
        if not LEAVES[self.leaf].is_marked:
            return False
        for name in self.nestings:
            if not NESTINGS[name].applies_marks:
                return True
            if NESTINGS[name].is_class:
                return False
        return self.is_generic

    def write_program(self, version):
        """Return the source of a module with `Shop`, and with `make`, which nests a leaf."""
        leaf = LEAVES[self.leaf]
        is_long = self.nestings.count("long list") == 1
        source = _HEAD.format(leaf=leaf.old if version == 1 else leaf.new, is_long=is_long)
        annotation = "Leaf"
        for number, name in enumerate(self.nestings, 1):
            texts = (text.replace("_N", f"_{number}") for text in NESTINGS[name][:3])
            outer, value, declarations = (text.replace("INNER", annotation) for text in texts)
            source += _LEVEL.format(
                declarations=declarations, number=number, inner=number - 1, value=value
            )
            annotation = outer
        return source + _MACHINE.format(
            depth=len(self.nestings),
            version=version,
            parameters="[T]" * self.is_generic,
            arguments=f"[{annotation}]" * self.is_generic,
            stored="T" if self.is_generic else annotation,
        )


def draw_samples(seed, count):
    """Return some samples at random."""
    chooser = random.Random(seed)  # noqa: S311 - no secret
    return [
        Sample(
            chooser.choice(list(LEAVES)),
            tuple(chooser.choices(list(NESTINGS), k=chooser.randint(1, _DEPTH_MAX))),
            is_generic=chooser.random() < 0.2,
        )
        for _ in range(count)
    ]
