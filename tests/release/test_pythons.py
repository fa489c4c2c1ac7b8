"""Supported Pythons are found or installed, and CI tests the oldest and the newest versions."""

import re
import sys
import tomllib

import pytest

from tools import pythons
from tools.pythons import (
    ROOT,
    SUPPORTED,
    THIS_VERSION,
    find_optimized,
    find_or_install,
    find_pythons,
)

OTHER, *MISSING = (one for one in SUPPORTED if one != THIS_VERSION)
AS_OTHER = f"echo cpython-3{OTHER[2:]}"


@pytest.fixture
def home(tmp_path, monkeypatch):
    """Make a directory the repository and the home of a user whose PATH is its `bin`."""
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    monkeypatch.delenv("PYENV_ROOT", raising=False)
    monkeypatch.setattr(pythons, "ROOT", tmp_path)
    return tmp_path


def script(path, lines):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\nPATH=/usr/bin:/bin\n{lines}\n")
    path.chmod(0o700)
    return path


def test_a_python_of_pyenv_is_found_behind_a_broken_shim_and_missing_ones_are_named(home, capfd):
    shim = script(home / "bin" / f"python{OTHER}", "exit 127")
    installed = script(home / ".pyenv" / "versions" / f"{OTHER}.1" / "bin" / shim.name, AS_OTHER)
    assert find_pythons() == {THIS_VERSION: sys.executable, OTHER: str(installed)}
    assert capfd.readouterr().err == (
        f"supported, but not found here: CPython {', '.join(MISSING)}\n"
    )
    assert find_or_install(OTHER) == str(installed)


def test_a_missing_python_is_installed_from_conda_forge_once(home, capfd):
    prefix = home / "build" / f"python-{OTHER}"
    package = script(home / "package" / "bin" / f"python{OTHER}", AS_OTHER)
    install = f"echo \"$@\"; mkdir -p '{prefix.parent}'; cp -R '{home}/package' '{prefix}'"
    script(home / "bin" / "micromamba", install)
    for _ in range(2):
        assert find_or_install(OTHER) == str(prefix / "bin" / package.name)
    output = capfd.readouterr()
    assert output.out == "", "scripts read the path from stdout"
    assert output.err.count(f"{prefix} --override-channels -c conda-forge python={OTHER}\n") == 1


def test_a_missing_python_is_an_error_without_micromamba(home):
    with pytest.raises(SystemExit, match=f"CPython {OTHER} is needed.*or install micromamba"):
        find_or_install(OTHER)


@pytest.mark.parametrize("code", [0, 1])
def test_an_installation_that_leaves_no_python_is_an_error(home, code):
    script(home / "bin" / "micromamba", f"exit {code}")
    with pytest.raises(SystemExit, match=f"did not install a working CPython {OTHER}"):
        find_or_install(OTHER)


@pytest.mark.parametrize(
    ("options", "has_micromamba", "is_replaced"),
    [
        ("'--enable-shared'", True, True),
        ("'--enable-shared'", False, False),
        ("'--enable-optimizations' '--with-lto'", True, False),
    ],
)
def test_a_python_without_optimization_is_replaced_by_that_of_conda_forge(
    home, monkeypatch, options, has_micromamba, is_replaced
):
    monkeypatch.setattr(pythons.sysconfig, "get_config_var", {"CONFIG_ARGS": options}.get)
    prefix = home / "build" / f"python-{THIS_VERSION}"
    name = f"python{THIS_VERSION}"
    script(home / "package" / "bin" / name, f"echo cpython-3{THIS_VERSION[2:]}")
    if has_micromamba:
        install = f"mkdir -p '{prefix.parent}'; mv '{home}/package' '{prefix}'"  # works only once
        script(home / "bin" / "micromamba", install)
    for _ in range(2):
        assert find_optimized() == (str(prefix / "bin" / name) if is_replaced else sys.executable)


def test_ci_requests_the_oldest_and_the_newest_python():
    def requested(name):
        return re.findall(r"tools\.pythons ([\d.]+)", (ROOT / name).read_text("utf-8"))

    assert requested(".ci/run") == [SUPPORTED[-1]]
    assert requested("Makefile") == [SUPPORTED[0]]
    makefile = (ROOT / "Makefile").read_text("utf-8")
    assert f"for version in {SUPPORTED[0]} {SUPPORTED[-1]};" in makefile


def test_every_supported_python_is_tested_and_gets_wheels_in_the_hosted_workflow() -> None:
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
    assert settings["tool"]["cibuildwheel"]["build"] == [f"cp3{one[2:]}-*" for one in SUPPORTED]
    assert f"python: {SUPPORTED}" in (ROOT / ".github/workflows/ci.yml").read_text("utf-8")
