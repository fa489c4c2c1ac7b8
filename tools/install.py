"""Run `pip install` with the versions of constraints.txt. Other arguments go to pip."""

from __future__ import annotations

import argparse
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from tools import oldest
from tools.pins import CONSTRAINTS, pins_are_used, pip_options, read_oldest_pins

HOW_TO_UNPIN: Final = (
    "If a version that constraints.txt pins is not available here, go on without the pins: "
    "put PINS=no before your command, as in `PINS=no make test`. "
    "If you have changed the requirements in pyproject.toml, run `make pins`."
)


def create_environment(environment: Path) -> None:
    """Create a virtual environment unless it exists, and install the pinned pip into it."""
    python = environment / "bin" / "python"
    # Creating an environment again with another Python would mix the two.
    if not python.exists():
        _run([sys.executable, "-m", "venv", "--without-pip", environment])
    # An older pip has no `--build-constraint`.
    constraint = [f"--constraint={CONSTRAINTS}"] if pins_are_used() else []
    _pip_install(_first_pip(environment), [*constraint, "--upgrade", "pip"])


def install(environment: Path, arguments: Sequence[str], *, lowest: bool = False) -> None:
    """Install into an environment; with `lowest`, the lowest versions that are declared."""
    options = _lowest_options(environment) if lowest else pip_options()
    _pip_install([environment / "bin" / "python", "-m", "pip"], [*options, *arguments])


def _first_pip(environment: Path) -> list[str | Path]:
    """Return a pip for the environment. Borrowing this Python's saves seconds in a new one."""
    python = environment / "bin" / "python"
    own: list[str | Path] = [python, "-m", "pip"]
    borrowed: list[str | Path] = [sys.executable, "-m", "pip", "--python", python]
    for pip in (own, borrowed):
        if subprocess.run([*pip, "--version"], capture_output=True, check=False).returncode == 0:
            return pip
    _run([sys.executable, "-m", "venv", environment])
    return own


def _lowest_options(environment: Path) -> list[str]:
    path = environment / "constraints.txt"
    pins = oldest.pins(oldest.declared())
    options = [f"--constraint={path}"]
    if pins_are_used():
        pins += read_oldest_pins()
        options.append(f"--build-constraint={CONSTRAINTS}")
    path.write_text("\n".join(pins), "utf-8")
    return options


def _pip_install(pip: Sequence[str | Path], arguments: Sequence[str]) -> None:
    # Most installed modules are never imported. Python compiles the others when it needs to.
    options = ["--quiet", "--disable-pip-version-check", "--no-compile"]
    _run([*pip, "install", *options, *arguments], HOW_TO_UNPIN if pins_are_used() else "")


def _run(command: Sequence[str | Path], advice: str = "") -> None:
    if subprocess.run(command, check=False).returncode:
        sys.exit(f"The installation has failed. {advice}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("environment", type=Path, help="the directory of a virtual environment")
    parser.add_argument("--create", action="store_true", help="first create it with this Python")
    parser.add_argument("--lowest", action="store_true", help="take the lowest declared versions")
    given, for_pip = parser.parse_known_args()
    if given.create:
        create_environment(given.environment)
    if for_pip:
        install(given.environment, for_pip, lowest=given.lowest)
