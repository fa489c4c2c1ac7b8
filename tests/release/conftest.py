"""The versions of the package that these tests run: the previous release, and today's code."""

import os
import shutil
import zipfile
from compileall import compile_dir
from pathlib import Path
from py_compile import PycInvalidationMode

import pytest

from harness.releases.library import PREVIOUS, ROOT, Library, build


@pytest.fixture(scope="session")
def release():
    return build(PREVIOUS)


@pytest.fixture(scope="session")
def today(tmp_path_factory):
    """This checkout, or the pure wheel that `make dist` has just built."""
    built = os.environ.get("RAFTHTTP_DIST")
    if not built:
        return Library("today", ROOT / "src")
    (wheel,) = Path(built).glob("*-py3-none-any.whl")
    target = tmp_path_factory.mktemp("wheel")
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(target)
    return Library("today", target)


@pytest.fixture(scope="session")
def install_today(today, tmp_path_factory):
    """Returns a function that installs today's files as pip does: compiled, and with new times."""
    files = tmp_path_factory.mktemp("installed") / "src"
    shutil.copytree(today.source, files, ignore=shutil.ignore_patterns("__pycache__"))
    assert compile_dir(files, quiet=1, invalidation_mode=PycInvalidationMode.CHECKED_HASH)

    def install(directory):
        shutil.rmtree(directory)
        shutil.copytree(files, directory, copy_function=shutil.copy)

    return install
