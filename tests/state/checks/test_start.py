"""A member does not start with a class whose source shows a mistake, unless that is trusted."""

import importlib
import itertools
import py_compile
import sys

import pytest

from harness.state.backups import save_backup
from harness.state.typed_members import Members
from rafthttp import ConfigError, Node
from rafthttp.kv.state import KeyValues
from rafthttp.state.checks import start
from rafthttp.state.checks.start import find_mistakes, refuse_mistakes
from rafthttp.testing import open_backup

SHOP = """\
import time
from rafthttp import StateMachine, command, query

class Shop(StateMachine):
    stock: dict[str, int]
    changed_at: float

    @command
    def stamp(self) -> None:
        self.changed_at = time.time()

    @command
    def take(self, item: str) -> None:
        self.stock[item] = self.stock.get(item, 0) - 1
        if self.stock[item] < 0:
            raise ValueError(item)

    @command
    def move(self, source: str, target: str) -> None:
        self.stock[source] -= 1
        self.stock[target] += 1

    @query
    def count(self, item: str) -> int:
        return self.stock.setdefault(item, 0)
"""
TRUSTED = SHOP.replace("@command", "@command(trusted=True)").replace(
    "@query", "@query(trusted=True)"
)
MESSAGE = """\
the source of Shop shows mistakes that would damage its state, 4 in all. Correct them. If a method \
is right as it is, write @command(trusted=True) or @query(trusted=True), which needs no new \
`version`. If the cluster has already run a wrong command, start once with `trusted`, and then \
correct it in a release with a higher `version`.
FILE:21: the command Shop.move() can raise KeyError for self.stock[target] after its change in \
line 20, and an exception undoes nothing. Check everything first, and then change the state or \
enqueue.
FILE:10: the command Shop.stamp() uses time.time(), which differs from member to member, and after \
a restart. Instead, use self.entry.time.
FILE:16: the command Shop.take() can raise after its change in line 14, and an exception undoes \
nothing. Check everything first, and then change the state or enqueue.
FILE:25: the query Shop.count() changes the state, in one process only. Change a copy, or make it \
a command"""

numbers = itertools.count()


@pytest.fixture
def load(tmp_path, monkeypatch):
    """Return a function that imports a source as a new module."""
    monkeypatch.syspath_prepend(tmp_path)
    names = []

    def run(source, *, keeps_source=True):
        names.append(f"checked_shop{next(numbers)}")
        path = tmp_path / f"{names[-1]}.py"
        path.write_text(source)
        if not keeps_source:
            py_compile.compile(path, path.with_suffix(".pyc"))
            path.unlink()
        importlib.invalidate_caches()
        return importlib.import_module(names[-1])

    yield run
    for name in names:
        del sys.modules[name]


async def test_a_member_names_all_mistakes_before_it_touches_its_data(load, tmp_path):
    module = load(SHOP)
    with pytest.raises(ConfigError) as refusal:
        async with Node(module.Shop, data_dir=tmp_path / "data"):
            pass
    assert str(refusal.value) == MESSAGE.replace("FILE", module.__file__)
    assert not (tmp_path / "data").exists()


def test_the_refusal_of_mistakes_also_names_a_varying_default(load):
    shop = load(SHOP.replace("changed_at: float", "changed_at: float = time.time()")).Shop
    with pytest.raises(ConfigError) as refusal:
        refuse_mistakes(shop)
    _, *mistakes, default = str(refusal.value).splitlines()
    assert len(mistakes) == 4
    assert "the default of Shop.changed_at is time.time()" in default


async def test_a_member_in_memory_is_refused_too(load):
    with pytest.raises(ConfigError, match="the source of Shop shows mistakes"):
        async with Node(load(SHOP).Shop):
            pass


@pytest.mark.slow
async def test_trusted_opens_the_data_of_a_release_without_the_check(load, tmp_path, monkeypatch):
    shop = load(SHOP).Shop
    with monkeypatch.context() as patch:
        patch.setattr(start, "find_mistakes", lambda _: [])
        async with Node(shop, data_dir=tmp_path / "data") as node:
            with pytest.raises(ValueError, match="tea"):
                await node.call(shop.take, "tea")
    with pytest.raises(ConfigError, match=r"Shop\.take"):
        async with Node(load(SHOP).Shop, data_dir=tmp_path / "data"):
            pass
    trusted = load(TRUSTED).Shop
    async with Node(trusted, data_dir=tmp_path / "data") as node:
        assert await node.call(trusted.count, "tea") == -1


def test_a_backup_opens_with_a_class_that_a_member_refuses(load, tmp_path):
    shop = load(SHOP).Shop
    members = Members(shop)
    members.call(shop.stamp)
    backup = save_backup(tmp_path / "backup.tar.gz", members.first.snapshot().read())
    assert open_backup(shop, backup).changed_at == members.first.state.changed_at > 0


def test_trusted_is_no_edit_of_a_command(load):
    pieces = load(SHOP).Shop._define().command_pieces
    assert len(pieces) == 3
    assert load(TRUSTED).Shop._define().command_pieces == pieces


def test_trusted_covers_the_callers_of_a_command_but_not_their_own_mistakes(load):
    caller = (
        "    @command\n"
        "    def sell(self, item: str) -> float:\n"
        "        self.stamp()\n"
        "        self.take(item)\n"
        "        return time.monotonic()\n"
    )
    (mistake,) = find_mistakes(load(TRUSTED + caller).Shop)
    assert "Shop.sell() uses time.monotonic()" in mistake


def test_a_mistake_in_another_module_is_named_with_that_file(load):
    helpers = load("def check(count):\n    if count < 0:\n        raise ValueError(count)\n")
    caller = (
        "    @command\n"
        "    def fill(self, count: int) -> None:\n"
        "        self.stock['tea'] = count\n"
        f"        {helpers.__name__}.check(count)\n"
    )
    module = load(f"{TRUSTED}{caller}import {helpers.__name__}\n")
    (mistake,) = find_mistakes(module.Shop)
    assert mistake.startswith(
        f"{helpers.__file__}:3: the command Shop.fill() can raise after its change at"
        f" {module.__file__}:28,"
    )


def test_the_check_reads_the_source_as_it_was_at_the_import(load, tmp_path):
    module = load(SHOP)
    (tmp_path / f"{module.__name__}.py").write_text("a later release")
    assert len(find_mistakes(module.Shop)) == 4


def test_a_command_without_source_is_named_and_the_others_are_checked(load, caplog):
    base = load(SHOP.replace("Shop", "Base"), keeps_source=False)
    module = load(
        f"import time, rafthttp, {base.__name__}\n"
        f"class Shop({base.__name__}.Base):\n"
        "    @rafthttp.command\n"
        "    def now(self) -> float:\n"
        "        return time.time()\n"
    )
    (mistake,) = find_mistakes(module.Shop)
    assert "Shop.now() uses time.time()" in mistake
    (warning,) = caplog.messages
    assert "check all of Shop.move(), Shop.stamp(), Shop.take(), Shop.count() for" in warning
    assert f"because the module {base.__name__} has no source file" in warning


def test_each_command_that_uses_a_helper_without_source_is_named(load, caplog):
    name = load("def fee(): return 1", keeps_source=False).__name__
    method = (
        "    @command\n    def {}(self) -> int:\n        from {} import fee\n        return fee()\n"
    )
    shop = load(TRUSTED + method.format("buy", name) + method.format("sell", name)).Shop
    assert find_mistakes(shop) == []
    (warning,) = caplog.messages
    assert "check all of Shop.buy(), Shop.sell() for" in warning


def test_the_classes_of_the_library_pass():
    assert find_mistakes(KeyValues) == []  # `expire` advances its clock, and can then raise


def test_a_crash_of_one_check_leaves_the_others(load, monkeypatch):
    monkeypatch.setattr(start, "walk_method", lambda *_: 1 / 0)
    (mistake,) = find_mistakes(load(SHOP).Shop)
    assert "Shop.stamp()" in mistake


def test_a_command_on_which_the_check_of_clocks_crashes_is_refused(load, monkeypatch):
    monkeypatch.setattr(start, "find_causes", lambda *_: 1 / 0)
    text = "\n".join(find_mistakes(load(SHOP).Shop))
    assert "Shop.stamp() cannot be checked for clocks: ZeroDivisionError" in text
    assert "Shop.count() changes the state" in text


def test_a_long_refusal_has_all_mistakes_after_their_count_and_the_escape(load):
    method = "    @command\n    def now{}(self) -> float:\n        return time.time()\n"
    shop = load(TRUSTED + "".join(map(method.format, range(40)))).Shop
    with pytest.raises(ConfigError) as refusal:
        refuse_mistakes(shop)
    summary, *mistakes = str(refusal.value).splitlines()
    assert "40 in all" in summary
    assert "If a method is right as it is, write @command(trusted=True)" in summary
    assert [" uses time.time()" in mistake for mistake in mistakes] == [True] * 40


def test_clocks_are_found_in_a_class_with_too_much_code_for_the_other_check(load, monkeypatch):
    monkeypatch.setattr(start, "_STEPS_MAX", -1)
    (mistake,) = find_mistakes(load(SHOP).Shop)
    assert "Shop.stamp()" in mistake


def test_a_process_examines_a_class_once(load, monkeypatch):
    examined = []
    monkeypatch.setattr(start, "find_mistakes", lambda machine: examined.append(machine) or [])
    shop = load(SHOP).Shop
    refuse_mistakes(shop)
    refuse_mistakes(shop)
    assert examined == [shop]
