"""Record the archives of a release: `python -m harness.archives.record RELEASE [SCENE ...]`."""

from __future__ import annotations

import shutil
import sys
import tempfile
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from harness.archives.earlier import COMMITS, scenes_of
from harness.archives.folder import Folder
from harness.archives.packing import pack
from harness.archives.scenes import Scene
from harness.releases.library import Library, build

_SHIFT_NS: Final = -400 * 86400 * 10**9
"""A recording is dated back, so a test that used the system's time would fail at once."""


def record(release: str, name: str, scene: Scene, library: Library) -> Path:
    """Let a release write a scene and answer about it. Return the path of the archive."""
    with tempfile.TemporaryDirectory() as scratch:
        folder = Folder(Path(scratch, "written"), scene.application, scene.parts, _SHIFT_NS)
        folder.path.mkdir()
        for step in scene.steps:
            parts = [part for part in scene.parts if part not in step.without]
            writer = build(COMMITS[step.release]) if step.release else library
            replace(folder, parts=parts).run(*step.lives, library=writer)
        names = ["data"]
        if scene.has_backup:
            copy = _copy(folder, "backed_up", scene.steps[-1].without)
            copy.run("backup", library=library)
            shutil.copy(copy.path / "backup.tar.gz", folder.path)
            names.append("backup.tar.gz")
        copy = _copy(folder, "opened")
        *_, read, finished = copy.run(scene.reading, "finish", library=library)
        answers: dict[str, Any] = {"application": scene.application, "parts": scene.parts}
        answers |= {"reading": scene.reading, "read": read, "finish": finished}
        return pack(release, name, folder.path, names, answers, shift_ns=_SHIFT_NS)


def _copy(folder: Folder, name: str, without: tuple[str, ...] = ()) -> Folder:
    """Return a copy of the data, because a member changes what it opens."""
    path = folder.path.with_name(name)
    shutil.copytree(folder.path / "data", path / "data", ignore=_find_sockets)
    return replace(folder, path=path, parts=[part for part in folder.parts if part not in without])


def _find_sockets(directory: str, names: list[str]) -> list[str]:
    return [name for name in names if Path(directory, name).is_socket()]


def main(release: str, *names: str) -> None:
    """Record the scenes with these names, by default all."""
    for name, scene in scenes_of(release).items():
        if name in names or not names:
            path = record(release, name, scene, build(COMMITS[release]))
            print(f"recorded {release}/{path.name}: {path.stat().st_size:,} bytes", file=sys.stderr)


if __name__ == "__main__":
    main(*sys.argv[1:])
