"""What the compiled code of an expression will do with a value."""

import itertools
import random
import runpy

import pytest

from rafthttp.interpreter.next_use import ITEM, Use, find_next_use

PROGRAM = """
import contextlib, types

async def later(value):
    return value

def keep(*args, **kwargs):
    return 0

async def run(probe, yes=1, no=0):
    other, table = types.SimpleNamespace(a=1), [0, 1, 2]
    {padding}
    {statement}
"""

KEYS = [
    *("0", "yes", "-yes", "other.a", "table[no]", "keep(1, a=2)", "f'{yes}-{no:>3}'", "(yes, no)"),
    *("yes or no", "no and yes", "yes if no else 0", "no if yes else 0", "0 < yes < 2", "()"),
    *("await later(0)", "len([one for one in table])", "(key := 1)", "1:", "no:yes", "::2"),
    *("keep(*table)", "keep(lambda: yes)", "len([])", "[]", "{}"),
]

# X stands for the expression, and K for each of the keys.
STATEMENTS = {
    Use.ITEM: ["X[K]", "return X[K]", "keep(X[K], 1)", "table[0] = X[K]", "(X if yes else 0)[K]"],
    Use.ATTRIBUTE: ["X.a", "X.a()", "keep(X.a)", "other.a = X.a", "X.a[0] = 1"],
    Use.WRITE: ["X[K] = 1", "X[K] += 1", "del X[K]", "X.a = 1", "X.a += 1", "del X.a"],
    Use.SURVEY: [
        *("1 in X", "1 not in X", "len(X)", "keep(len(X))", "list(X)", "sorted(X)", "not X"),
        "bool(X)",
        *("if X: keep()", "for one in X: keep()", "1 if X else 2"),
    ],
    Use.ANY: [
        *("X", "kept = X", "return X", "keep(X)", "keep(X, table[0])", "keep(a=X)", "[X, 1][0]"),
        *("(X, 1)[0]", "table[0] = X", "other.a = X", "table[X]", "table[X] = 1", "table[X] += 1"),
        *("table[X:1]", "table[0:X]", "table[X:1] = []", "table[0:1] = X", "del table[X]"),
        *("X or table", "(X or table)[0]", "(kept := X)[0]", "a = b = X", "a, b = X, table[0]"),
        *("X in table", "X == table", "0 < X < 1", "X + 1", "[*X]", "f'''{X}'''", "keep(len, X)"),
        *("sorted(X, key=keep)", "keep(len(table))(X) if no else keep(X)", "{1: X}[1]", "X()"),
        *("len = keep; len(X)", "(keep or list)(X)", "(keep if yes else list)(X)"),
        "with contextlib.nullcontext(): return X",
        "try: return X\n    finally: table[0]",
        "try: return X\n    finally: table[0] = 1",
        "try: return X\n    finally: del table[0]",
        "try: return X\n    finally:\n        while no: keep()",
    ],
}


class Anything(list):
    """Takes each operation of the statements."""

    def _answer(self, *args):
        return self

    __getattr__ = __getitem__ = __call__ = __add__ = __iadd__ = __lt__ = __gt__ = _answer
    __setattr__ = __delattr__ = __setitem__ = __delitem__ = _answer

    def __index__(self):
        return 0


class Probe:
    def __init__(self):
        self.uses = []

    def __getattr__(self, name):
        self.uses.append(find_next_use(name, 1))
        return Anything()

    def __getitem__(self, key):
        self.uses.append(find_next_use(ITEM, 1))
        return Anything()


def list_cases(seed):
    chooser = random.Random(seed)
    expressions = ["probe.field", "probe[yes]", "(await later(probe)).field", "(probe\n.field)"]
    for use, statements in STATEMENTS.items():
        for statement, expression in itertools.product(statements, expressions):
            keys = KEYS if expression == "probe.field" else [chooser.choice(KEYS)]
            for key in keys if "K" in statement else [""]:
                yield statement.replace("K", key).replace("X", expression), use


async def find_uses(path, statement, padding="pass", runs=1):
    path.write_text(PROGRAM.format(statement=statement, padding=padding))
    run = runpy.run_path(str(path))["run"]
    path.unlink()  # no source is needed
    probe = Probe()
    for _ in range(runs):
        await run(probe)
    return probe.uses


@pytest.mark.wide
async def test_each_form_has_its_use_before_and_after_python_has_specialised_it(tmp_path):
    wrong = []
    for statement, use in list_cases(seed=1):
        found = await find_uses(tmp_path / "program.py", statement, runs=70)
        if found != [use] * 70:
            wrong.append((statement, set(found)))
    assert not wrong


async def test_a_function_with_many_names_has_the_same_uses(tmp_path):
    padding = "; ".join(f"other.name{number} = {number}.5" for number in range(300))
    assert await find_uses(tmp_path / "a.py", "probe.field[other.name299]", padding) == [Use.ITEM]
    assert await find_uses(tmp_path / "b.py", "probe.field.name299 = 1", padding) == [Use.WRITE]


@pytest.mark.parametrize(
    "statement", ["getattr(probe, 'field')[0]", "'{0.field}'.format(probe)[0]"]
)
async def test_the_use_may_be_any_if_a_function_gets_the_value(tmp_path, statement):
    assert await find_uses(tmp_path / "program.py", statement) == [Use.ANY]


async def test_the_use_may_be_any_in_code_that_python_cannot_show(tmp_path):
    padding = f"keep(0x{'f' * 5000})"
    assert await find_uses(tmp_path / "a.py", "probe.field[0]", padding) == [Use.ANY]


async def test_a_function_of_the_module_is_not_taken_for_the_built_in_one(tmp_path):
    statement = "len(probe.field)\nlen = keep"
    assert await find_uses(tmp_path / "program.py", statement) == [Use.ANY]
