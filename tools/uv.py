"""Run uv with the package index that is set for pip: `python -m tools.uv ARGUMENTS`.

uv reads neither pip's files nor its variables. A variable that is set for uv itself wins.
"""

import ast
import os
import subprocess
import sys
from typing import Final

_SECTIONS: Final = ("global", "install", ":env:")
"""Those that `pip install` reads. A later one overrides an earlier one."""

_VARIABLES: Final = {
    # pip's setting: uv's variable, and what separates several values in it
    "index-url": ("UV_DEFAULT_INDEX", " "),
    "extra-index-url": ("UV_INDEX", " "),
    "find-links": ("UV_FIND_LINKS", ","),
    "trusted-host": ("UV_INSECURE_HOST", " "),
}


def read_pip_settings() -> dict[str, str]:
    """Return the settings with which `pip install` would run."""
    listing = subprocess.check_output([sys.executable, "-m", "pip", "config", "list"], text=True)
    values = dict(line.split("=", 1) for line in listing.splitlines())
    return {
        key.removeprefix(f"{section}."): ast.literal_eval(value)
        for section in _SECTIONS
        for key, value in values.items()
        if key.startswith(f"{section}.")
    }


def translate(settings: dict[str, str]) -> dict[str, str]:
    """Return uv's variables for pip's settings. As an argument, a password would be visible."""
    variables = {
        variable: separator.join(settings[name].split())
        for name, (variable, separator) in _VARIABLES.items()
        if settings.get(name)
    }
    # pip trusts the system's authorities, and takes the best version from all indexes.
    variables["UV_SYSTEM_CERTS"] = "1"
    variables["UV_INDEX_STRATEGY"] = "unsafe-best-match"
    if authorities := settings.get("cert"):
        variables["SSL_CERT_FILE"] = authorities
    return variables


if __name__ == "__main__":
    environment = translate(read_pip_settings()) | dict(os.environ)
    os.execve(sys.executable, [sys.executable, "-m", "uv", *sys.argv[1:]], environment)  # noqa: S606
