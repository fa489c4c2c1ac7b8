"""`LoadedCode`: what the member process has imported, and whether a worker has something newer."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Iterable
from typing import Final

from rafthttp.node.workers.messages import Hello, Welcome

_CLOCK_TICK_SECONDS: Final = 0.01
"""The times of files may be so much behind the clock."""


class LoadedCode:
    """The files of all modules, as they are when this is created.

    Args:
        first: the greeting of the worker that has started this process.
        began: when it did so, in seconds since 1970.
        job_modules: the modules that have declared jobs in this process.
    """

    def __init__(self, first: Hello, began: float, job_modules: Iterable[str]) -> None:
        self._first = first
        self._began = began
        self._job_modules = tuple(dict.fromkeys((*first.modules, *job_modules)))
        found = {path: _status(path) for path in _imported_files()}
        self._stamps = {path: _stamp(status) for path, status in found.items()}
        now = time.time()
        times = (status.st_ctime for status in found.values() if status is not None)
        self._changed_at = max((at for at in times if at <= now), default=0.0)

    def has_changed(self) -> bool:
        """Return whether a file has changed since its import, or may have."""
        later = (_status(path) for path in _imported_files() - self._stamps.keys())
        times = (self._changed_at, *(status.st_ctime for status in later if status is not None))
        return any(self._began - _CLOCK_TICK_SECONDS < at <= time.time() for at in times) or any(
            _stamp(_status(path)) != stamp for path, stamp in self._stamps.items()
        )

    def welcome(self, hello: Hello) -> Welcome:
        """Return the answer to a worker. An older one never brings its code or settings back."""
        pid = os.getpid()
        if hello.origin != self._first.origin or hello.identity != self._first.identity:
            return Welcome(pid, is_outdated=hello.born > self._first.born)
        # A worker that is older than this process has no file that is newer.
        if hello.born > self._began and self.has_changed():
            return Welcome(pid, is_outdated=True)
        has_same_code = hello.born > self._changed_at
        if has_same_code and not hello.has_copy and not {*hello.modules} <= {*self._job_modules}:
            return Welcome(pid, is_outdated=True, modules=self._job_modules)
        return Welcome(pid, is_outdated=False)


def _imported_files() -> set[str]:
    paths: set[object] = set()
    for module in list(sys.modules.values()):
        try:  # any attribute of a lazy module would load it
            paths.add(object.__getattribute__(module, "__dict__").get("__file__"))
        except (AttributeError, TypeError):
            continue
    return {path for path in paths if isinstance(path, str)}


def _status(path: str) -> os.stat_result | None:
    try:
        return os.stat(path)
    except (OSError, ValueError):
        return None


def _stamp(status: os.stat_result | None) -> tuple[int, int, int] | None:
    return None if status is None else (status.st_mtime_ns, status.st_size, status.st_ino)
