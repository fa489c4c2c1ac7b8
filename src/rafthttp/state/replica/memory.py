"""Find out whether Linux has the memory for a second copy of this process.

Reading an object changes its reference count, so a forked child copies nearly every page of the
state. Kubernetes kills a whole container that exceeds its limit, not only that child.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import Final

_ROOT = Path("/")
_CGROUPS: Final = {
    "": ("sys/fs/cgroup", "memory.max", ("anon", "shmem")),
    "memory": ("sys/fs/cgroup/memory", "memory.limit_in_bytes", ("total_rss", "total_shmem")),
}
"""For versions 2 and 1: the directory, the file of the limit, and the uses that are no cache."""


def check_room_for_copy() -> None:
    """Raise `MemoryError` if this process's own memory would not fit a second time."""
    needed = _numbers(_ROOT / "proc/self/status").get("RssAnon", 0) << 10
    free = min(_free_bytes(), default=needed)
    if free < needed:
        raise MemoryError(f"it may need {needed >> 20} MiB, and {max(free, 0) >> 20} MiB are free")


def _free_bytes() -> Iterator[int]:
    """Yield what is free on the machine, and below the limit of each cgroup of this process."""
    if (available := _numbers(_ROOT / "proc/meminfo").get("MemAvailable")) is not None:
        yield available << 10
    for controller, path in re.findall(
        r"(?m)^\d+:(|memory):/(.*)", _text(_ROOT / "proc/self/cgroup")
    ):
        mount, limit_file, uses = _CGROUPS[controller]
        for group in (path, *PurePosixPath(path).parents):
            directory = _ROOT / mount / group
            if (limit := _text(directory / limit_file).strip()).isdecimal():
                used = _numbers(directory / "memory.stat")
                yield int(limit) - sum(used.get(name, 0) for name in uses)


def _numbers(path: Path) -> dict[str, int]:
    return {name: int(value) for name, value in re.findall(r"(?m)^(\w+):?[ \t]+(\d+)", _text(path))}


def _text(path: Path) -> str:
    with suppress(OSError):
        return path.read_bytes().decode(errors="surrogateescape")
    return ""
