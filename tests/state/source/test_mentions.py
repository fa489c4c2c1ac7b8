"""The search finds the names in a function, and in the helpers that it calls by name."""

from dataclasses import dataclass
from functools import cache, partial
from types import ModuleType

import pytest

from rafthttp.state.source.mentions import find_mentions
from rafthttp.state.source.names import UnresolvedNameError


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
PACKAGE.inner = ModuleType("package.inner")
PACKAGE.inner.trim = tidy
STEPS = {"first": tidy}

WAYS = {
    "itself": tidy,
    "helper": lambda guest: run(tidy, guest),
    "cached helper": lambda guest: CACHED(guest),
    "module": lambda guest: PACKAGE.tidy(guest),
    "inner module": lambda guest: PACKAGE.inner.trim(guest),
    "table": lambda guest: STEPS["first"](guest),
    "method": lambda guest: guest.tidy_up(),
}


@pytest.mark.parametrize("function", WAYS.values(), ids=WAYS)
def test_an_attribute_is_found_only_if_the_code_names_it(function):
    names = find_mentions(function, [Guest])

    assert "city" in names
    assert "email" not in names


@pytest.mark.parametrize("call", ["tidy", "steps.tidy"])
def test_a_helper_is_found_behind_a_lazy_import(call, tmp_path, monkeypatch):
    name = f"lazy_{tmp_path.name}"
    (tmp_path / f"{name}_helpers.py").write_text("def tidy(guest): return guest.city")
    (tmp_path / f"{name}_steps.py").write_text(f"lazy from {name}_helpers import tidy")
    monkeypatch.syspath_prepend(tmp_path)
    tasks = {"__name__": "tasks"}
    imports = f"lazy from {name}_helpers import tidy\nlazy import {name}_steps as steps"
    exec(f"{imports}\ndef task(guest): {call}(guest)", tasks)

    assert "city" in find_mentions(tasks["task"])


def test_a_helper_is_found_in_a_lazy_module_of_a_package(tmp_path, monkeypatch):
    name = f"lazy_{tmp_path.name}"
    (tmp_path / name).mkdir()
    (tmp_path / name / "steps.py").write_text("def tidy(guest): return guest.city")
    monkeypatch.syspath_prepend(tmp_path)
    tasks = {"__name__": "tasks"}
    exec(f"lazy import {name}.steps\ndef task(guest): {name}.steps.tidy(guest)", tasks)

    assert "city" in find_mentions(tasks["task"])


def test_a_lazy_import_that_fails_is_refused_only_if_the_code_uses_it():
    tasks = {"__name__": "tasks"}
    exec("lazy import absent\nuses = lambda g: absent.tidy(g)\nother = lambda g: g.absent", tasks)

    assert find_mentions(tasks["other"]) == {"absent"}
    with pytest.raises(UnresolvedNameError, match="import of absent raises ModuleNotFoundError"):
        find_mentions(tasks["uses"])


def test_a_library_may_name_a_package_that_is_not_installed():
    library = {"__name__": "mailer", "__file__": "site-packages/mailer.py"}
    exec("lazy import absent\ndef send(guest): return guest.city or absent.ask()", library)
    send = library["send"]

    assert "city" in find_mentions(lambda guest: send(guest))
