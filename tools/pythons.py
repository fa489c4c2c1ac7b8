"""Find one CPython for each version that the package supports.

`python -m tools.pythons` prints a version and a path on each line, beginning with the Python that
runs it. It names the supported versions that it did not find on stderr.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[1]
SUPPORTED: Final[list[str]] = re.findall(
    r"Python :: (3\.\d+)", (ROOT / "pyproject.toml").read_text("utf-8")
)
THIS_VERSION: Final = f"{sys.version_info.major}.{sys.version_info.minor}"
# Without `ensurepip`, which Debian packages separately, Python cannot create an environment.
_PROBE: Final = "import ensurepip, sys; print(sys.implementation.cache_tag + sys.abiflags)"


def find_pythons() -> dict[str, str]:
    """Return the path of each supported version that is installed, and report the others."""
    found = {THIS_VERSION: sys.executable}
    for version in SUPPORTED:
        if version not in found:
            working = (path for path in _candidates(version) if _runs(path, version))
            if path := next(working, None):
                found[version] = str(path)
    if missing := [version for version in SUPPORTED if version not in found]:
        print(f"supported, but not found here: CPython {', '.join(missing)}", file=sys.stderr)
    return found


def _candidates(version: str) -> Iterator[Path]:
    """Yield the programs with this version in their name: in PATH, of pyenv, and of uv."""
    name = f"python{version}"
    yield from (Path(directory, name) for directory in os.get_exec_path())
    pyenv = Path(os.environ.get("PYENV_ROOT", Path.home() / ".pyenv"), "versions")
    for installations in (pyenv, Path.home() / ".local/share/uv/python"):
        yield from sorted(installations.glob(f"*/bin/{name}"), reverse=True)


def _runs(path: Path, version: str) -> bool:
    """Try the program. pyenv has one in PATH for each version, but only the selected ones run."""
    try:
        done = subprocess.run([path, "-c", _PROBE], capture_output=True, text=True, check=False)
    except OSError:
        return False
    return done.stdout.strip() == f"cpython-{version.replace('.', '')}"


if __name__ == "__main__":
    for line in find_pythons().items():
        print(*line)
