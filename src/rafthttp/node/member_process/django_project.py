"""Find what sets up the Django project of a node, as `rafthttp member` has no worker to ask."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterator
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path
from typing import Final

SETTINGS: Final = "DJANGO_SETTINGS_MODULE"

_DEFAULT: Final = re.compile(rf"""{SETTINGS}["']\s*(?:,|\]\s*=)\s*["']([\w.]+)["']""")
_IS_ENTRY: Final = re.compile(r"get_[wa]sgi_application")
_HAS_NODE: Final = re.compile(r"\.(wsgi|mount)\(")


def find_settings() -> str | None:
    """Return the module of the settings: that of the variable, or the default of `manage.py`."""
    if find_spec("django") is None:
        return None
    found = _DEFAULT.search(_text_of(Path("manage.py")))
    return os.environ.get(SETTINGS) or (found[1] if found else None)


def find_entry(*modules: str | None) -> str | None:
    """Return the `wsgi` or `asgi` in a package around these modules, which a server would import.

    One that adds a node to its application comes first.
    """
    texts = {name: _source_of(name) for module in filter(None, modules) for name in _beside(module)}
    entries = [name for name, text in texts.items() if _IS_ENTRY.search(text)]
    return min(entries, key=lambda name: not _HAS_NODE.search(texts[name]), default=None)


def _beside(module: str) -> Iterator[str]:
    parts = module.split(".")
    for count in reversed(range(len(parts))):
        yield from (".".join((*parts[:count], name)) for name in ("wsgi", "asgi"))


def _source_of(module: str) -> str:
    files = (Path(directory, *module.split(".")).with_suffix(".py") for directory in sys.path)
    return next(filter(None, map(_text_of, files)), "")


def _text_of(file: Path) -> str:
    with suppress(OSError):
        return file.read_text("utf-8", "replace")
    return ""
