"""Which workers make a member outdated."""

import sys
import time
from types import ModuleType

import pytest
from msgspec.structs import replace

from harness.suite.sizes import some_quick
from rafthttp.host.protocol.messages import Hello
from rafthttp.node.member_process.loaded_code import LoadedCode


def hello(born, origin=b"one", modules=()):
    return Hello(1, born, origin, None, False, modules=modules, loaded=born)


@pytest.fixture
def file(tmp_path, monkeypatch):
    module = ModuleType("imported")
    module.__file__ = str(tmp_path / "imported.py")
    monkeypatch.setitem(sys.modules, "imported", module)
    (tmp_path / "imported.py").write_text("one")
    return tmp_path / "imported.py"


@pytest.mark.parametrize(
    "change", some_quick([lambda file: file.write_text("other"), lambda f: f.unlink()], every=2)
)
def test_a_changed_file_counts_only_for_a_worker_that_is_newer_than_the_member(file, change):
    began = time.time() + 10
    code = LoadedCode(hello(began - 2), began, [])
    assert not code.welcome(hello(began + 1)).is_outdated
    change(file)
    assert code.welcome(hello(began + 1)).is_outdated
    assert not code.welcome(hello(began - 1)).is_outdated


@pytest.mark.wide
def test_a_file_counts_only_with_other_content_that_the_worker_has_read(file):
    time.sleep(0.02)  # the clock of files is coarse
    code = LoadedCode(hello(0.1), began := time.time(), [])
    file.write_text("one")
    assert not code.welcome(hello(began + 60)).is_outdated
    time.sleep(0.02)
    file.write_text("two")
    assert not code.welcome(replace(hello(began + 60), loaded=began + 0.001)).is_outdated
    assert code.welcome(hello(began + 60)).is_outdated


@pytest.mark.slow
def test_a_file_that_changes_during_the_imports_may_have_been_missed(file):
    began = time.time() - 10
    assert LoadedCode(hello(began), began, []).welcome(hello(time.time())).is_outdated


@pytest.mark.slow
def test_an_older_worker_never_brings_its_settings_back(file):
    born = time.time() + 10
    code = LoadedCode(hello(born), born + 2, [])
    assert code.welcome(hello(born + 1, b"other")).is_outdated
    assert not code.welcome(hello(born - 1, b"other")).is_outdated


@pytest.mark.slow
def test_a_successor_for_a_late_job_also_gets_the_other_jobs(file):
    born = time.time() + 10
    code = LoadedCode(hello(born, modules=("a",)), born, ["b"])
    assert not code.welcome(hello(born, modules=("b",))).is_outdated
    welcome = code.welcome(hello(born, modules=("c",)))
    assert (welcome.is_outdated, welcome.modules) == (True, ("a", "b"))
    assert not code.welcome(hello(0.0, modules=("removed",))).is_outdated
