"""The only module that loads `compat.format1`, the format of release 0.2.

A cluster that began with a later release never needs that package, unless a client of 0.2 calls it.
"""

from __future__ import annotations

from functools import cache
from importlib import import_module
from typing import Any, Final

UNCHECKED: Final = b"?"
UNFIT: Final = b"!"
OUTDATED: Final = b"~"
"""These follow the digest of a member that must not change to format 2."""


@cache
def format1() -> Any:
    """Return the package `compat.format1`, for a log, snapshot, member or client that needs it.

    Any thread may call this. The first call loads all modules of the package. So a forked process
    that writes a snapshot imports nothing: its parent has created the `OldRules`.
    """
    return import_module("rafthttp.compat.format1")
