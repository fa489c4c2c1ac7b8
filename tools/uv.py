"""Run uv with the package index that is set for pip: `python -m tools.uv ARGUMENTS`.

uv reads neither pip's files nor its variables. A variable that is already set wins.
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
_SINGLE_VALUES: Final = (
    ("cert", "SSL_CERT_FILE"),
    ("client-cert", "SSL_CLIENT_CERT"),
    ("proxy", "HTTP_PROXY"),
    ("proxy", "HTTPS_PROXY"),
)
_TRUE: Final = ("1", "on", "true", "yes")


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
    for name, variable in _SINGLE_VALUES:
        if value := settings.get(name):
            variables[variable] = value
    return variables


if __name__ == "__main__":
    pip_settings = read_pip_settings()
    # uv has no variable for this one.
    no_index = ["--no-index"] if pip_settings.get("no-index", "").lower() in _TRUE else []
    command = [sys.executable, "-m", "uv", *sys.argv[1:], *no_index]
    os.execve(sys.executable, command, translate(pip_settings) | dict(os.environ))  # noqa: S606
