"""An exception of a command or query names the lines of the application that led to it."""

import importlib
import json
import re
import sys
import uuid
from dataclasses import dataclass
from pathlib import Path

import pytest

from harness.state.typed_members import Members
from rafthttp import AsyncClient, CommandError, Node, StateMachine, command, query
from rafthttp.state.encoding import results
from rafthttp.state.encoding.places import application_lines
from rafthttp.state.sessions import answers

SOURCE = Path(__file__).read_text().splitlines()


def parse(text):
    return uuid.UUID(text)


def descend(depth):
    return descend(depth - 1) if depth else 1 / depth


@dataclass
class Amount:
    cents: int

    def __post_init__(self):
        raise ValueError(self.cents)


class Register(StateMachine):
    ids: list[uuid.UUID]

    @command
    def own(self) -> None:
        raise ValueError("refused")

    @command
    def nested(self) -> None:
        self.ids.append(parse("no id"))

    @query
    def looked_up(self) -> None:
        parse("not found")

    @command
    def misspelt(self) -> None:
        self.idz = []

    @command
    def unkept(self) -> None:
        raise ValueError(object())

    @command
    def large(self) -> None:
        raise ValueError("x" * 20_000)


def place(function, text):
    """Return the words for the first line of this file that has a text."""
    number = next(number for number, line in enumerate(SOURCE, 1) if text in line)
    return f"{function} (test_places.py, line {number})"


def lines_of(function, *args):
    try:
        function(*args)
    except Exception as error:  # noqa: BLE001 - the result
        return application_lines(error)[1:]
    pytest.fail("the function has raised nothing")


IN_PARSE = f"in {place('parse', 'uuid.UUID(text)')}, in __init__ (uuid.py)"
MISSPELT_BEGINS = SOURCE.index("    def misspelt(self) -> None:")  # the line of its decorator
NOTES = {
    "own": f"in {place('own', 'refused')}",
    "nested": f"in {place('nested', 'no id')}, {IN_PARSE}",
    "looked_up": f"in {place('looked_up', 'not found')}, {IN_PARSE}",
    "misspelt": f"after misspelt (test_places.py, line {MISSPELT_BEGINS})",
    "unkept": f"in {place('unkept', 'object()')}",
}


async def test_the_callers_of_a_node_and_of_a_client_get_the_lines():
    async with Node(Register) as node, AsyncClient(node) as client:
        for caller in (node, client):
            for name, lines in NOTES.items():
                with pytest.raises((ValueError, AttributeError, CommandError)) as raised:
                    await caller.call(getattr(Register, name))
                (note,) = raised.value.__notes__
                note = re.sub(r"uuid.py, line \d+", "uuid.py", note)
                assert note == f"raised on the copies of the state, {lines}"


def test_an_exception_that_is_too_large_to_remember_keeps_its_lines():
    members = Members(Register)
    fsm = members.first.fsm
    method, entry = fsm.encode(Register.large, (), {})
    remembered = answers.decode(results.to_remember(members.apply(entry)))
    with pytest.raises(CommandError, match="too large to keep") as raised:
        fsm.result(method, remembered)
    assert raised.value.__notes__[-1].endswith(place("large", "20_000"))


def test_in_format_1_the_note_keeps_the_length_that_earlier_releases_count():
    class Old(StateMachine):
        @command
        def nested(self) -> None:
            parse("no id")

    with pytest.raises(ValueError, match="badly formed") as raised:
        Members(Old, format_number=1).call(Old.nested)
    (note,) = raised.value.__notes__
    assert re.fullmatch(
        r"raised on the copies of the state, in __init__ \(uuid.py, line \d+\)", note
    )


def test_code_of_python_and_generated_code_are_left_out():
    assert lines_of(json.loads, "{") == []
    assert lines_of(Amount, 1) == [f"in {place('__post_init__', 'ValueError(self.cents)')}"]
    assert application_lines(ValueError()) == []


def test_a_deep_traceback_gives_few_lines_and_keeps_the_innermost():
    assert lines_of(descend, 100) == [f"in {place('descend', '1 / depth')}"]
    steps = {"step0": parse}
    source = "".join(f"def step{n + 1}(text): step{n}(text)\n" for n in range(20))
    exec(compile(source, "steps.py", "exec"), steps)
    expected = [f"in step{n} (steps.py, line {n})" for n in range(6, 0, -1)]
    assert lines_of(steps["step20"], "") == [*expected, f"in {place('parse', 'UUID(text)')}"]


INSTALLED = {
    "some_library.py": """import functools
def traced(function):
    @functools.wraps(function)
    def call(*args):
        return function(*args)
    return call
def check():
    raise ValueError("refused")
""",
    "some_shop/__init__.py": """import some_library
from rafthttp import StateMachine, command
from some_shop import prices
class Shop(StateMachine):
    @command
    @some_library.traced
    def place(self) -> None:
        prices.price()
""",
    "some_shop/prices.py": """import some_library
def price():
    some_library.check()
""",
}


def test_an_installed_application_is_told_from_its_libraries(tmp_path, monkeypatch):
    packages = tmp_path / "site-packages"
    (packages / "some_shop").mkdir(parents=True)
    for name, source in INSTALLED.items():
        (packages / name).write_text(source)
    monkeypatch.syspath_prepend(packages)
    shop = importlib.import_module("some_shop").Shop
    try:
        with pytest.raises(ValueError, match="refused") as raised:
            Members(shop).call(shop.place)
    finally:
        for name in ("some_library", "some_shop", "some_shop.prices"):
            del sys.modules[name]
    assert raised.value.__notes__[-1].split(", in ")[1:] == [
        "place (__init__.py, line 8)",
        "price (prices.py, line 3)",
        "check (some_library.py, line 8)",
    ]
