"""Other builds of Python are found or installed, and all files require the same Python."""

import os
import shutil
import tomllib

import pytest

from harness.processes.program import Program
from tools import pythons
from tools.pythons import ROOT, VERSION, find_or_install

OTHER = "3.11"
AS_OTHER = "echo cpython-311"


@pytest.fixture
def home(tmp_path, monkeypatch):
    """Make a directory the repository, and its `bin` the PATH."""
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    monkeypatch.setattr(pythons, "ROOT", tmp_path)
    return tmp_path


def script(path, lines):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\nPATH=/usr/bin:/bin\n{lines}\n")
    path.chmod(0o700)
    return path


def test_a_python_in_the_path_is_used(home):
    installed = script(home / "bin" / f"python{OTHER}", AS_OTHER)
    assert find_or_install(OTHER) == str(installed)


def test_a_missing_python_is_installed_from_conda_forge_once(home, capfd):
    script(home / "bin" / f"python{OTHER}", "exit 127")  # as pyenv's is, unless it is selected
    prefix = home / "build" / f"python-{OTHER}"
    package = script(home / "package" / "bin" / f"python{OTHER}", AS_OTHER)
    install = f"echo \"$@\"; mkdir -p '{prefix.parent}'; cp -R '{home}/package' '{prefix}'"
    script(home / "bin" / "micromamba", install)
    for _ in range(2):
        assert find_or_install(OTHER) == str(prefix / "bin" / package.name)
    errors = capfd.readouterr().err
    assert errors.count(f"{prefix} --override-channels -c conda-forge python={OTHER}\n") == 1


def test_a_missing_python_is_an_error_without_micromamba(home):
    with pytest.raises(
        FileNotFoundError, match=f"CPython {OTHER} is needed.*or install micromamba"
    ):
        find_or_install(OTHER)


def test_a_build_that_conda_forge_lacks_is_named(home):
    script(home / "bin" / "micromamba", "exit 1")
    with pytest.raises(FileNotFoundError, match=r"CPython 3\.15t is needed"):
        find_or_install("3.15t")


def test_the_package_and_its_wheels_are_for_the_python_of_the_checks():
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
    assert settings["project"]["requires-python"] == f">={VERSION}"
    assert settings["tool"]["cibuildwheel"]["build"] == [f"cp{VERSION.replace('.', '')}-*"]


@pytest.mark.parametrize("target", ["run", "test"])
def test_with_an_older_python_make_says_in_one_line_how_to_get_this_one(target, tmp_path):
    for directory in ("src", "tests"):
        (tmp_path / directory).mkdir()
    for name in ("Makefile", "tests/tiers.mk", "pyproject.toml", "constraints.txt"):
        shutil.copy(ROOT / name, tmp_path / name)
    script(tmp_path / "bin" / f"python{VERSION}", "exit 127")
    script(tmp_path / "bin" / "python3", "exit 1")  # it fails the check of its version
    done = Program.run(
        ["make", target],
        cwd=tmp_path,
        env={"PATH": f"{tmp_path / 'bin'}:{os.environ['PATH']}"},
        capture_output=True,
        text=True,
    )
    (advice,) = (line for line in done.stderr.splitlines() if not line.startswith("make: ***"))
    assert f"uv python install {VERSION}" in advice
    assert (done.returncode, done.stdout, (tmp_path / ".venv").exists()) == (2, "", False)
