"""All supported Pythons are looked for, and the hosted workflow has the same list."""

import subprocess
import sys
import tomllib
from pathlib import Path

from tools.pythons import ROOT, SUPPORTED, THIS_VERSION


def test_a_python_of_pyenv_is_found_behind_a_broken_shim_and_missing_ones_are_named(
    tmp_path: Path,
) -> None:
    version, *missing = (one for one in SUPPORTED if one != THIS_VERSION)
    shim = tmp_path / "shims" / f"python{version}"
    installed = tmp_path / ".pyenv" / "versions" / f"{version}.1" / "bin" / shim.name
    for path, line in {shim: "exit 127", installed: f"echo cpython-3{version[2:]}"}.items():
        path.parent.mkdir(parents=True)
        path.write_text(f"#!/bin/sh\n{line}\n")
        path.chmod(0o700)
    done = subprocess.run(
        [sys.executable, "-m", "tools.pythons"],
        cwd=ROOT,
        env={"PATH": str(shim.parent), "HOME": str(tmp_path)},
        capture_output=True,
        text=True,
        check=True,
    )
    assert done.stdout == f"{THIS_VERSION} {sys.executable}\n{version} {installed}\n"
    assert done.stderr == f"supported, but not found here: CPython {', '.join(missing)}\n"


def test_every_supported_python_is_tested_and_gets_wheels_in_the_hosted_workflow() -> None:
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
    assert settings["tool"]["cibuildwheel"]["build"] == [f"cp3{one[2:]}-*" for one in SUPPORTED]
    assert f"python: {SUPPORTED}" in (ROOT / ".github/workflows/ci.yml").read_text("utf-8")
