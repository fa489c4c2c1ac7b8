"""A checksum of source depends on what the code does, and not on its layout or on Python."""

import ast
import copy

import pytest

from rafthttp.state.source.grammar import FIELDS
from rafthttp.state.source.syntax import checksum_of, former_checksum_of

SAMPLE = r"""
class Box(Base, flag=True):
    def convert(self, a, /, b=-1.5, *rest, c, d=None, **more) -> list[int]:
        texts = [f"{a!r:>{b}} and " "more" f"{c=}", f"", f"{a:}", f"{a:.2f}", f"{a:{b}{c}}" ""]
        texts += [f"{{x}}\N{EM DASH}{d['k']}", u"\U0001fae8", b"\0", f"{f'{a}'}", f"{a = :5}"]
        try:
            match {**more, 1: ...}:
                case {"a": None} | [0, *_]:
                    return [item for item in rest[1:] if (last := item)]
        except (KeyError, ValueError):
            return lambda: 0
"""
IMPORTS = "import re, os.path as p\nfrom . import a\nfrom b.c import *"


def checksum(text):
    return checksum_of(ast.parse(text))


def test_every_python_and_release_computes_the_checksum_that_clusters_have_stored():
    assert checksum(SAMPLE) == "88095110306c5d25"
    assert checksum(IMPORTS) == "d6183d69791561a9"


def test_every_python_computes_the_checksum_that_0_10_has_stored_on_python_3_15():
    assert former_checksum_of(ast.parse(SAMPLE)) == "88095110306c5d25"
    assert former_checksum_of(ast.parse(IMPORTS)) == "20cd24f36c8008ab"


@pytest.mark.parametrize("value", [0, False, 1, -1, "", "text", (), ast.Load(), [ast.Pass()]])
def test_a_field_that_a_later_python_adds_to_any_node_does_not_count(value):
    tree = ast.parse(SAMPLE + IMPORTS + "\npass")
    expected = checksum_of(tree)
    # The parser shares one object for each operator, so the test changes copies.
    tree = copy.deepcopy(tree)
    for node in list(ast.walk(tree)):
        node._fields = (*node._fields, "later")
        node.later = value
    assert checksum_of(tree) == expected


def test_the_table_has_each_field_of_this_python_that_can_change_what_code_does():
    groups = (ast.stmt, ast.expr, ast.pattern, ast.operator, ast.cmpop, ast.unaryop, ast.boolop)
    kinds = {kind for group in groups for kind in group.__subclasses__()} - {ast.Constant}
    kinds |= {kind for kind in vars(ast).values() if getattr(kind, "__name__", "") in FIELDS}
    for kind in kinds:
        assert set(kind._fields) - {"type_comment"} <= set(FIELDS[kind.__name__]), kind


def test_line_ends_comments_docstrings_and_quotes_do_not_count():
    other = 'def f(a):\r\n\t"Why."\r\n\t# how\r\n\treturn (f"x" f"{a}",\r\n 1_000,)\r\n'
    assert checksum(other) == checksum("def f(a): return f'x{a}', 1000")


def test_a_number_with_more_digits_than_python_prints_counts_to_its_last():
    huge = "a = 0x" + "f" * 4000
    assert checksum(huge + "0") != checksum(huge + "1")


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("a[1]", "a[-1]"),
        ("a[1:]", "a[:1]"),
        ("a / 1", "a / 1.0"),
        ("f(0)", "f(False)"),
        ("f('')", "f(None)"),
        ("f(g(a), b)", "f(g(a, b))"),
        ("f'{a}'", "f'{a!r}'"),
        ("f'{a:.1f}'", "f'{a:.2f}'"),
        ("if a:\n b()\n c()", "if a:\n b()\nc()"),
        ("from a import b", "from .a import b"),
        ("import a", "lazy import a"),
    ],
)
def test_a_small_correction_counts(first, second):
    assert checksum(first) != checksum(second)
