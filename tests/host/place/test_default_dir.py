"""A node whose module has moved does not begin empty beside its data; a second project does."""

import os
import re
import shlex
from pathlib import Path

import pytest

from rafthttp.host.place import default_dir
from rafthttp.host.place.application import Application, SourceFile
from rafthttp.host.place.default_dir import DefaultDir
from rafthttp.member.settings import NodeSettings
from rafthttp.raft.errors import ConfigError

VERSIONS = pytest.mark.parametrize("version", ["0.13", "today"])


@pytest.fixture(autouse=True)
def _like_deployed(monkeypatch, tmp_path):
    monkeypatch.setattr(DefaultDir, "is_in_test", False)
    monkeypatch.setattr(default_dir, "has_test_runner", lambda: False)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "Ann's state"))
    monkeypatch.chdir(tmp_path)


def start(module, *, state="Seats", data_dir=None, version="today"):
    """Write a module, take the steps of its node's first start, and return the data directory."""
    path = Path(module).absolute()
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch()
    file = SourceFile(path, path)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(default_dir, "_applications", set())  # as in a new process
        if version == "0.13":  # its directories have the same names, and no note of their module
            patch.setattr(default_dir, "note_module", lambda *_: None)
        application = Application(file, "node 1", True, True, file, f"{state} /raft")
        default = DefaultDir(application, has_own_stores=False)
        arguments = NodeSettings(data_dir=data_dir, find_default_dir=default.find)
        default.check(arguments)
        settings = arguments.with_environment(loads_tls=False)
        settings.data_dir.mkdir(parents=True, exist_ok=True)
        (settings.data_dir / "raft.db").touch()
        default.remember(settings)
    return settings.data_dir


def read_advice(module, **arguments):
    """Return the two directories of a refusal, as a shell reads them: the earlier and the new."""
    with pytest.raises(ConfigError) as refusal:
        start(module, **arguments)
    lines = re.findall(r"`RAFTHTTP_DATA_DIR=(.*?)`", str(refusal.value))
    return [Path(word) for line in lines for word in shlex.split(line)]


@VERSIONS
@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("venv/lib/python3.11/site-packages", "venv/lib/python3.15/site-packages"),
        ("venv/lib/python3.11/site-packages", "opt/new/lib64/python3.15/site-packages"),
        ("usr/lib/python3/dist-packages", "venv/lib/python3.15/site-packages"),
        ("shop-1.2.0", "shop-1.3.0rc1"),
        ("shop-3f9c2ab/src", "shop-77e01cd/src"),
        ("releases/41", "releases/42"),
        ("srv/blue/src", "srv/green/src"),
        ("shop_green", "shop_blue"),
        ("Blue.shop.example", "Green.shop.example"),
    ],
)
def test_another_release_is_refused_while_the_old_one_is_still_there(version, before, after):
    old = start(f"{before}/seats.py", version=version)
    assert read_advice(f"{after}/seats.py")[0] == old


@VERSIONS
@pytest.mark.parametrize(
    ("before", "after", "state"),
    [
        ("shop/seats.py", "shop/bookings.py", "Seats"),
        ("shop/seats.py", "shop/bookings.py", "Bookings"),
        ("shop/seats.py", "store/seats.py", "Seats"),
        ("shop/seats.py", "far/away/seats.py", "Seats"),
        ("shop/seats.py", "shop/seats/__init__.py", "Seats"),
        ("src/shop/__init__.py", "src/store/__init__.py", "Seats"),
    ],
)
def test_a_renamed_module_or_project_is_refused(version, before, after, state):
    old = start(before, version=version)
    Path(before).unlink()
    assert read_advice(after, state=state)[0] == old


def test_a_module_that_was_both_moved_and_renamed_is_known_by_its_class():
    old = start("shop/seats.py")
    Path("shop/seats.py").unlink()
    assert read_advice("store/raft/state.py")[0] == old


@pytest.mark.parametrize(
    ("version", "second"),
    [
        ("0.13", "code/cinema/src/seats.py"),
        ("0.13", "code/shop-2/src/seats.py"),
        ("0.13", "code/shop/src/other.py"),
        ("today", "code/cinema/src/seats.py"),
        ("today", "code/shop-2/src/seats.py"),
        ("today", "code/shop/src/other.py"),
        ("today", "far/away/seats.py"),
        ("today", "venv/lib/python3.15/site-packages/seats.py"),
    ],
)
def test_a_second_project_with_the_same_names_starts(version, second):
    first = start("code/shop/src/seats.py", version=version)
    assert start(second) != first
    assert start("code/shop/src/seats.py") == first


def test_two_installed_packages_may_have_a_module_of_the_same_name():
    assert start("site-packages/shop/seats.py") != start("site-packages/cinema/seats.py")


def test_a_deleted_project_does_not_stop_one_with_another_class():
    old = start("shop/main.py")
    Path("shop/main.py").unlink()
    assert start("blog/main.py", state="Posts") != old


def test_a_module_in_an_archive_is_not_taken_for_a_deleted_one():
    old = start("shop.pyz/seats.py")
    Path("shop.pyz").rename("unpacked")
    Path("shop.pyz").touch()
    assert start("cinema/seats.py") != old


def test_data_that_a_moved_module_goes_on_with_stop_no_other_project():
    old = start("shop/seats.py")
    Path("shop").rename("store")
    earlier, _ = read_advice("store/seats.py")
    assert start("store/seats.py", data_dir=earlier) == old
    assert start("cinema/seats.py") != old
    earlier, new = read_advice("store/seats.py")  # the variable is lost
    earlier.rename(new)
    assert start("store/seats.py") == new


def test_one_start_with_the_new_directory_chooses_a_separate_state():
    start("shop-1.2/seats.py")
    _, new = read_advice("shop-1.3/seats.py")
    start("shop-1.3/seats.py", data_dir=new)
    assert start("shop-1.3/seats.py") == new


@pytest.mark.parametrize("newest", [0, 1])
def test_of_several_earlier_directories_the_newest_is_advised(newest):
    directories = [start(f"{project}/seats.py") for project in ("shop", "store")]
    os.utime(directories[1 - newest] / "raft.db", (0, 0))
    Path("shop/seats.py").unlink()
    Path("store/seats.py").unlink()
    assert read_advice("market/seats.py")[0] == directories[newest]
    with pytest.raises(ConfigError, match=re.escape(str(directories[1 - newest]))):
        start("market/seats.py")


def test_an_installed_module_that_loses_its_variable_in_a_new_environment_is_refused(tmp_path):
    start("old/site-packages/seats.py", data_dir=tmp_path / "data")
    assert read_advice("new/site-packages/seats.py")[0] == tmp_path / "data"
