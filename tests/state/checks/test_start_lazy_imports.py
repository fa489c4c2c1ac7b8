"""The checks see the code behind an import that has not run yet, and refuse one that fails."""

import importlib
import sys
import textwrap

import pytest

from rafthttp.state.checks.start import find_mistakes

HELPERS = """
lazy import time

def now():
    return time.time()

def check(count):
    if count < 0:
        raise ValueError(count)
"""
SHOP = """
{imports}
from rafthttp import StateMachine, command, query

class Shop(StateMachine):
    value: float

    @{kind}
    def run(self, count: int) -> None:
{body}
"""


@pytest.fixture
def check(tmp_path, monkeypatch):
    """Return a function that gives the mistakes of a method in a module with some imports."""
    package = tmp_path / "late"
    package.mkdir()
    (package / "__init__.py").write_text("")
    (package / "helpers.py").write_text(HELPERS)
    (package / "broken.py").write_text("raise RuntimeError('no settings')")
    monkeypatch.syspath_prepend(tmp_path)

    def run(imports, body, kind="command"):
        source = SHOP.format(imports=imports, kind=kind, body=textwrap.indent(body, " " * 8))
        (package / "shop.py").write_text(source)
        return find_mistakes(importlib.import_module("late.shop").Shop)

    yield run
    for name in ("late", "late.helpers", "late.shop"):
        sys.modules.pop(name, None)


@pytest.mark.parametrize(
    ("imports", "body"),
    [
        ("lazy import time", "self.value = time.time()"),
        ("lazy from time import time", "self.value = time()"),
        ("__lazy_modules__ = ['time']\nimport time", "self.value = time.time()"),
        ("lazy import late.helpers", "self.value = late.helpers.now()"),
        ("lazy from late import helpers", "self.value = helpers.time.time()"),
        ("lazy from .helpers import now", "self.value = now()"),
        ("", "from .helpers import now\nself.value = now()"),
        ("", "import late.helpers\nself.value = late.helpers.now()"),
    ],
)
def test_a_clock_is_found_behind_an_import_that_has_not_run(check, imports, body):
    (mistake,) = check(imports, body)
    assert "time(), which differs from member to member" in mistake


@pytest.mark.parametrize(
    ("imports", "call"),
    [
        ("lazy from late import helpers", "helpers.check"),
        ("lazy from .helpers import check", "check"),
    ],
)
def test_an_exception_after_a_change_is_found_behind_a_lazy_import(check, imports, call):
    (mistake,) = check(imports, f"self.value = count\n{call}(count)")
    assert "can raise after its change" in mistake


@pytest.mark.parametrize(
    ("imports", "body", "kind"),
    [
        ("lazy from late import broken", "broken.run()", "command"),
        ("lazy from late import broken", "broken.run()", "query"),
        ("lazy import late.broken", "late.broken.run()", "command"),
        ("", "from late import broken\nbroken.run()", "command"),
    ],
)
def test_an_import_that_fails_is_refused_with_its_cause(check, imports, body, kind):
    (mistake,) = check(imports, body, kind)
    assert "Shop.run() cannot be checked, because the import of broken raises" in mistake
    assert "RuntimeError: no settings" in mistake


def test_an_import_that_fails_hides_no_other_mistake(check):
    clock, failure = check("lazy import absent, time", "absent.run()\nself.value = time.time()")
    assert "uses time.time()" in clock
    assert "No module named 'absent'" in failure


def test_an_import_whose_failure_the_command_expects_is_no_mistake(check):
    body = "try:\n    import absent\nexcept ImportError:\n    return\nabsent.run()"
    assert check("", body) == []


@pytest.mark.parametrize(
    ("body", "mistake_count"),
    [
        ("try:\n    absent.run()\nexcept ImportError:\n    pass", 0),
        ("try:\n    if count:\n        import other_absent\nexcept Exception:\n    pass", 0),
        ("with suppress(ImportError):\n    import other_absent", 0),
        ("try:\n    absent.run()\nexcept KeyError:\n    pass", 1),
        ("try:\n    pass\nexcept ImportError:\n    absent.run()", 1),
    ],
)
def test_only_a_handler_that_catches_the_failure_excuses_an_import(check, body, mistake_count):
    assert len(check("lazy import absent\nfrom contextlib import suppress", body)) == mistake_count


def test_a_lazy_name_that_no_method_uses_stays_unloaded(check):
    assert check("lazy from late import helpers", "self.value = count") == []
    assert "late.helpers" not in sys.modules
