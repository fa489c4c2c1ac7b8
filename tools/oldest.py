"""Turn each lower bound in pyproject.toml into a fixed version.

`make test-oldest` installs these, so the tests run with exactly the versions that are declared.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterable
from typing import Final

from tools.pythons import ROOT

PROJECT: Final = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
_ADAPTERS: Final = ("aiohttp", "cachelib", "celery", "channels", "django", "limits")
EXTRAS: Final = ("server", "speed", *_ADAPTERS, "opentelemetry", "test-quick")
# Only the tests use these, so they get their usual versions. Each is the beginning of a name.
TEST_TOOLS: Final = ("hatch", "pytest", "hypothesis", "trustme", "apsw")


def pins(requirements: Iterable[str]) -> list[str]:
    """Return the lowest version that each requirement admits, or exit if one names none."""
    found = []
    for requirement in requirements:
        if requirement.startswith((f"{PROJECT['name']}[", *TEST_TOOLS)):
            continue
        bound = re.fullmatch(r"([\w.-]+)(?:\[.*\])?[>=]=([\d.]+)(?:,[^;]+)?(;.*)?", requirement)
        if bound is None:
            raise SystemExit(f"pyproject.toml: write {requirement!r} as NAME>=VERSION")
        found.append(f"{bound[1]}=={bound[2]}{bound[3] or ''}")
    return found


def declared() -> list[str]:
    """Return what users install, and the libraries and servers that the quick tests try."""
    extras = PROJECT["optional-dependencies"]
    return [*PROJECT["dependencies"], *(one for extra in EXTRAS for one in extras[extra])]
