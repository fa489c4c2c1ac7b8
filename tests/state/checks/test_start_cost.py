"""The check's work grows no faster than the code. It is counted in steps of Python, not timed."""

import importlib
import sys

import pytest

from rafthttp.state.checks.start import find_mistakes

HEAD = """
import dataclasses, time
from typing import Any
from rafthttp import StateMachine, command

class Base(StateMachine):
    data: dict[str, Any]

    def stamp(self):
        self.data["at"] = time.time()

"""

COMMAND = """
    @command
    def run{number}(self, given: Any) -> None:
        self.data["value"] = {value}
        self.stamp()
"""


def many_commands(size):
    helpers = "".join(f"def make{number}():\n    return 1\n" for number in range(size))
    return helpers, [f"make{number}()" for number in range(size)]


def helpers_that_call_the_next_four_times(size):
    helpers = "".join(
        f"def make{number}():\n    return [{f'make{(number + 1) % size}(), ' * 4}]\n"
        for number in range(size)
    )
    return helpers, ["make0()"]


def nested_factories(size):
    classes = "class Part0:\n    pass\n"
    for number in range(1, size + 1):
        field = f"Any = dataclasses.field(default_factory=Part{number - 1})"
        classes += (
            f"@dataclasses.dataclass\nclass Part{number}:\n    left: {field}\n    right: {field}\n"
        )
    return classes, [f"Part{size}()"]


def nested_loops(size):
    loops = "".join(f"{' ' * depth}for _ in data:\n" for depth in range(1, size + 1))
    body = f"{' ' * (size + 1)}data[1] = 1\n" * 50
    return f"def fill(data):\n{loops}{body}", ["fill(self.data)"]


def one_long_function(size):
    lines = "".join(f"    rows[{number}] = str(rows)\n" for number in range(size))
    return f"def make():\n    rows = {{}}\n{lines}", ["make()"]


def count_steps(directory, name, helpers, values):
    commands = [COMMAND.format(number=number, value=value) for number, value in enumerate(values)]
    path = directory / f"{name}.py"
    path.write_text(f"{HEAD}{helpers}class Shop(Base):{''.join(commands)}")
    importlib.invalidate_caches()
    machine = importlib.import_module(name).Shop
    machine._define()
    del sys.modules[name]
    steps = 0

    def count(*_):
        nonlocal steps
        steps += 1

    profile = sys.getprofile()
    sys.setprofile(count)
    try:
        lines = find_mistakes(machine)
    finally:
        sys.setprofile(profile)
    assert len(lines) == len(values), "each command is still followed to its last line"
    return steps


@pytest.mark.parametrize(
    ("case", "size"),
    [
        (many_commands, 20),
        pytest.param(many_commands, 80, marks=pytest.mark.wide),
        (helpers_that_call_the_next_four_times, 5),
        (nested_factories, 5),
        pytest.param(nested_loops, 9, marks=pytest.mark.wide),
        pytest.param(one_long_function, 500, marks=pytest.mark.wide),
    ],
)
def test_twice_the_size_takes_little_more_than_twice_the_steps(tmp_path, monkeypatch, case, size):
    monkeypatch.syspath_prepend(tmp_path)
    small = count_steps(tmp_path, "small_shop", *case(size))
    large = count_steps(tmp_path, "large_shop", *case(2 * size))
    assert large < 2.5 * small
