"""A checksum of source depends on what the code does, and not on its layout or on Python."""

import ast

import pytest

from rafthttp.state.source.syntax import checksum_of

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


def checksum(text):
    return checksum_of(ast.parse(text))


def test_every_python_and_release_computes_the_checksum_that_clusters_have_stored():
    assert checksum(SAMPLE) == "88095110306c5d25"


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
    ],
)
def test_a_small_correction_counts(first, second):
    assert checksum(first) != checksum(second)
