"""The reference of errors has the public exceptions, with their base classes and outcomes."""

import re
from importlib import import_module

from harness.pages import ROOT, rows
from rafthttp import Outcome, RaftError, RaftHttpError
from rafthttp.node.web.failed_requests import Visit

PAGE = "docs/state/errors.md"
OF_CALLS = rows(PAGE, "A call has failed")
OTHERS = rows(PAGE, "Other errors")


def public_errors():
    """Return them by name, but not the two base classes, which the text describes."""
    text = (ROOT / "docs/reference/public-names.md").read_text("utf-8")
    names = {*re.findall(r"^## `(.+?)`", text, re.MULTILINE), "rafthttp.testing.stores"}
    names ^= {"rafthttp.contrib", "rafthttp.contrib.django", "rafthttp.contrib.limits"}
    values = [getattr(one, name) for one in map(import_module, names) for name in one.__all__]
    errors = {one for one in values if isinstance(one, type) and issubclass(one, BaseException)}
    return {error.__name__: error for error in errors - {RaftHttpError, RaftError}}


ERRORS = public_errors()


def test_the_page_has_exactly_the_public_errors():
    assert sorted([*OF_CALLS, *OTHERS]) == sorted(ERRORS)
    assert all(all(row) for row in (OF_CALLS | OTHERS).values())


def test_each_error_has_the_base_classes_that_the_page_names():
    assert all(issubclass(error, RaftHttpError) for error in ERRORS.values())
    assert set(OF_CALLS) == {name for name, one in ERRORS.items() if issubclass(one, RaftError)}
    for name, row in (OF_CALLS | OTHERS).items():
        bases = {base.__name__ for base in ERRORS[name].__mro__[1:]} & {*ERRORS, "ValueError"}
        assert set(re.findall(r"This is an? `(\w+)`", " ".join(row))) == bases, name


def test_each_default_outcome_is_that_of_the_code():
    outcomes = {name: ERRORS[name]("text").outcome.value for name in OF_CALLS}
    assert {name: row[0] for name, row in OF_CALLS.items()} == outcomes


def test_the_page_has_the_status_for_each_outcome():
    found = re.findall(r'\*\*(\d+)\*\*, `"outcome": "(\w+)"`', (ROOT / PAGE).read_text("utf-8"))
    answers = [Visit().answer(RaftError("text", outcome=one)) for one in Outcome]
    assert found == [(str(one.status), one.outcome.value) for one in answers]
