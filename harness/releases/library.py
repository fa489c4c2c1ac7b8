"""Build earlier releases from the git history, and run programs with them or with today's code.

A release is pure Python, so its files on `PYTHONPATH` are all that it needs besides the packages of
the test environment. Its metadata lie beside them, with its own version and entry points. Every
process checks which `rafthttp` it has imported before it does anything.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from harness.processes.program import Program
from harness.waiting import TIMEOUT_SECONDS

ROOT: Final = Path(__file__).parents[2]

PREVIOUS: Final = "34c1705d8db2cb63bd59015ec22621e65d106e8a"
"""Release 0.12, the only one with which today's code must share a cluster."""

PREVIOUS_NUMBER: Final = "0.12"

FIRST: Final = "ac141fb5bfa60288d9fa677c1cc8221be15ceb4f"
"""Release 0.1. Its programs and its data still work, after a stop of all members."""

LAST_WITH_FORMAT_1: Final = "298b5b0299303c5b01066e11c61b884b7cc24ae1"
"""Release 0.2, the last that writes the values of a `StateMachine` in format 1."""

LAST_WITH_LARGE_SAMPLES: Final = "b330583a52ff19f65f95405d5b0071c11ed07762"
"""The last commit with version 3 of `ClusterState`, whose samples of the state have no bound."""

LAST_WITHOUT_CACHE: Final = "5f45420ef9bfa886b2cacff57db714454c0530c0"
"""The last commit with version 4 of `ClusterState`, which has no cache."""

LAST_WITH_FORMAT_2: Final = "222706da52933751deb05a08ed2649458bbd2bbf"
"""Release 0.3, the last that stores no checksums. It has the cache, workers and adapters."""

LAST_WITHOUT_QUEUES: Final = "d62f220dda6e414d25406a7e7b320604c50cda56"
"""The last commit with version 7 of `ClusterState`, which has no queues."""

FIRST_WITH_QUEUES: Final = "925f31c10a915deff472d84b43329dd8dff64662"
"""Release 0.6, with format 3 and version 9 of `ClusterState`. It also has local reads."""

FIRST_WITH_BEAT: Final = "a60ec48d9296fb28c86916bdbb987853879c970f"
"""Release 0.7, with version 12 of `ClusterState`. It also has members without an application."""

FIRST_WITH_REVOCATIONS: Final = "f7943d2c0e0440e5279ee30e5cedb6b7efecb329"
"""Release 0.8, with version 13 of `ClusterState`. It also has state machines on disk."""

FIRST_WITH_MARKS: Final = "eb77ebae1e77bdb8f6b70400444f9769c7bcbe85"
"""Release 0.9, with version 15 of `ClusterState`. It also has migrations and the Helm chart."""

FIRST_WITH_CONVERTERS: Final = "6b010e68d9992339300d190ce311d2f96dfbcad0"
"""Release 0.10, with version 16 of `ClusterState`. It also has traces and `node.in_thread`."""

FIRST_WITH_PAUSES: Final = "a223bc17bb929edfbfcd3382a7a7df8e9c1407d2"
"""Release 0.11, with version 17 of `ClusterState`. It also has batches of calls and erasure."""

NUMBERS: Final = {
    FIRST: "0.1",
    LAST_WITH_FORMAT_1: "0.2",
    LAST_WITH_FORMAT_2: "0.3",
    FIRST_WITH_QUEUES: "0.6",
    FIRST_WITH_BEAT: "0.7",
    FIRST_WITH_REVOCATIONS: "0.8",
    FIRST_WITH_MARKS: "0.9",
    FIRST_WITH_CONVERTERS: "0.10",
    FIRST_WITH_PAUSES: "0.11",
}
"""The number of each release, by its commit, oldest first. As text, 0.10 would sort before 0.9."""

FORMATS: Final = {"0.2": 1, "0.3": 2, "0.6": 3, "0.7": 3, "0.8": 3, "0.9": 3, "0.10": 3, "0.11": 3}
"""The format that a cluster writes while it has a member of a release, by the release's number."""

STATE_VERSIONS: Final = {
    "0.3": 5,
    "0.6": 9,
    "0.7": 12,
    "0.8": 13,
    "0.9": 15,
    "0.10": 16,
    "0.11": 17,
}
"""The newest version of `ClusterState` that a release has, from 0.3 on."""

RELEASES: Final = tuple(commit for commit in NUMBERS if commit != FIRST)
"""The commits with which today's code must share a cluster. `tests/release` runs with each."""

_FILES: Final = ("src", "docs", "examples", "README.md")
"""The code, and what tells users which modules to import."""

_LAUNCHER: Final = """
import runpy, sys, rafthttp
_, expected, *sys.argv = sys.argv
if list(rafthttp.__path__) != [expected]:
    sys.exit(f"rafthttp was imported from {rafthttp.__path__[0]}, not from {expected}")
runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
"""


@dataclass(frozen=True, slots=True)
class Library:
    """One version of the package.

    Attributes:
        name: for logs and messages.
        source: the directory that has the directory `rafthttp`.
    """

    name: str
    source: Path

    def command(self, module: str, *arguments: str | Path) -> list[str]:
        """Return what runs `python -m module`, and fails if that imports another version."""
        package = str(self.source / "rafthttp")
        return [sys.executable, "-P", "-c", _LAUNCHER, package, module, *map(str, arguments)]

    def environment(self, home: Path, *modules: Path) -> dict[str, str]:
        """Return the variables of a process with this version, and without the user's settings.

        Args:
            home: where the process keeps the secret that programs of one machine share.
            modules: further directories to import from.
        """
        inherited = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith("RAFTHTTP_") and name != "PYTHONDONTWRITEBYTECODE"
        }
        return inherited | {
            "PYTHONPATH": os.pathsep.join(map(str, (self.source, *modules, ROOT))),
            "XDG_STATE_HOME": str(home),
            "no_proxy": "*",
        }

    def run(
        self,
        environment: dict[str, str],
        module: str,
        *arguments: str | Path,
        preloaded: Sequence[str] = (),
    ) -> str:
        """Run a module to its end, and return its output. It must succeed."""
        done = Program.run(
            self.command(module, *arguments),
            env=environment,
            preloaded=preloaded,
            capture_output=True,
            text=True,
            timeout=2 * TIMEOUT_SECONDS,
            check=False,
        )
        assert done.returncode == 0, f"{module} failed with {self.name}: {done.stdout}{done.stderr}"
        return done.stdout


def build(commit: str, repository: Path = ROOT) -> Library:
    """Return the release of a commit. Its files are kept in `build/releases` of the repository.

    Raises:
        RuntimeError: the repository does not have this commit.
    """
    target = repository / "build" / "releases" / commit
    if not target.exists():
        archive = _git(commit, repository, "archive", "--format=tar", commit, *_FILES)
        target.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=target.parent) as scratch:
            files = Path(scratch, "files")
            files.mkdir()
            Program.run(["tar", "-x"], cwd=files, input=archive, check=True)
            try:
                files.rename(target)  # so no other process sees half of the files
            except OSError:
                if not target.exists():  # otherwise another process was faster
                    raise
    _add_metadata(commit, repository, target / "src" / "raft_http.dist-info")
    return Library(name_of(commit), target / "src")


def name_of(commit: str) -> str:
    """Return the number of a release, or the short form of another commit."""
    return PREVIOUS_NUMBER if commit == PREVIOUS else NUMBERS.get(commit, commit[:7])


def releases_since(commit: str) -> tuple[str, ...]:
    """Return the commits of a release and of all later ones."""
    return RELEASES[RELEASES.index(commit) :]


def _add_metadata(commit: str, repository: Path, directory: Path) -> None:
    metadata = directory / "METADATA"
    entry_points = directory / "entry_points.txt"
    if metadata.exists() and entry_points.exists():
        return
    settings = _git(commit, repository, "show", f"{commit}:pyproject.toml").decode()
    project = tomllib.loads(settings)["project"]
    lines: list[str] = []
    for group, entries in project.get("entry-points", {}).items():
        lines.append(f"[{group}]\n")
        lines.extend(f"{name} = {target}\n" for name, target in entries.items())
    version = project["version"]
    directory.mkdir(exist_ok=True)
    _write_atomically(metadata, f"Metadata-Version: 2.1\nName: raft-http\nVersion: {version}\n")
    _write_atomically(entry_points, "".join(lines))


def _write_atomically(file: Path, text: str) -> None:
    with tempfile.TemporaryDirectory(dir=file.parent) as scratch:
        draft = Path(scratch, file.name)
        draft.write_text(text)
        draft.replace(file)


def _git(commit: str, repository: Path, *arguments: str) -> bytes:
    command = ["git", *arguments]
    try:
        return Program.run(command, cwd=repository, capture_output=True, check=True).stdout
    except subprocess.CalledProcessError as error:
        cause = error.stderr.decode(errors="replace").strip()
    except OSError as error:
        cause = str(error)
    raise RuntimeError(
        f"cannot build the release {commit[:7]} from the git history of {repository}: {cause}."
        f" If a shallow clone lacks the commit, run `git fetch --depth=1 origin {commit}`"
    )
