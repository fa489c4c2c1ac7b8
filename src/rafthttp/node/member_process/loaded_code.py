"""`LoadedCode`: what the member process has imported, and whether a worker has something newer."""

from __future__ import annotations

import math
import os
import sys
import time
from collections.abc import Iterable
from contextlib import suppress
from typing import Final
from zlib import crc32

from rafthttp.host.protocol.messages import Hello, Welcome

_CLOCK_TICK_SECONDS: Final = 0.01
"""The times of files may be so much behind the clock."""

_READ_BYTES_MAX: Final = 1 << 20
"""A larger file, such as a compiled library, counts as changed whenever it was written."""


class LoadedCode:
    """The files of all modules, as they are when this is created.

    Args:
        first: the greeting of the process that has started this one.
        began: when it did so, in seconds since 1970.
        job_modules: the modules that have declared jobs in this process.
    """

    def __init__(self, first: Hello, began: float, job_modules: Iterable[str]) -> None:
        self._first = first
        self._began = began
        self._job_modules = tuple(dict.fromkeys((*first.modules, *job_modules)))
        found = {path: _status(path) for path in _imported_files()}
        self._stamps = {path: _stamp(status) for path, status in found.items()}
        self._checksums = {path: _checksum(path) for path in found}
        now = time.time()
        times = (status.st_ctime for status in found.values() if status is not None)
        self._written_at = max((at for at in times if at <= now), default=0.0)

    def changed_at(self) -> float:
        """Return when an imported file first got other content, or may have; or infinity."""
        later = (_status(path) for path in _imported_files() - self._stamps.keys())
        written = (self._written_at, *(status.st_ctime for status in later if status is not None))
        times = [at for at in written if self._began - _CLOCK_TICK_SECONDS < at <= time.time()]
        for path, stamp in self._stamps.items():
            if _stamp(status := _status(path)) == stamp:
                continue
            if self._checksums[path] is None or self._checksums[path] != _checksum(path):
                times.append(0.0 if status is None else min(status.st_ctime, time.time()))
            else:
                self._stamps[path] = _stamp(status)
        return min(times, default=math.inf)

    def welcome(self, hello: Hello) -> Welcome:
        """Return the answer to a worker. An older one never brings its code or settings back."""
        pid = os.getpid()
        if hello.origin != self._first.origin or hello.identity != self._first.identity:
            return Welcome(pid, is_outdated=hello.born > self._first.born)
        # A worker that has read its code before this process began has no file that is newer.
        if hello.code_time > self._began and hello.code_time > self.changed_at():
            return Welcome(pid, is_outdated=True)
        if not hello.has_copy and self.lacks(hello):
            return Welcome(pid, is_outdated=True, modules=self._job_modules)
        return Welcome(pid, is_outdated=False)

    def lacks(self, *hellos: Hello) -> set[str]:
        """Return the modules with workers' jobs that a successor with this code would import."""
        named = {name for one in hellos if one.code_time > self._written_at for name in one.modules}
        missing = named - {*self._job_modules}
        return missing if missing and self.changed_at() == math.inf else set()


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


def _checksum(path: str) -> tuple[int, int] | None:
    with suppress(OSError, ValueError), open(path, "rb", buffering=0) as file:
        if os.fstat(file.fileno()).st_size <= _READ_BYTES_MAX:
            return len(content := file.readall()), crc32(content)
    return None
