"""Find the default directories that a module has left behind, because its path has changed.

Each start notes which module uses a default directory. The directory may belong to a module at
another path if that path is another release of it, or if the module is gone from there. Any other
module is a second project, even if all its names are the same.
"""

import hashlib
import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from rafthttp.host.place.application import INSTALL_DIRECTORIES, Application
from rafthttp.member.data_dirs import has_data, read_note, write_note

_DIGEST_LENGTH: Final = 8
DIGEST_GLOB: Final = "[0-9a-f]" * _DIGEST_LENGTH

_RELEASE: Final = re.compile(
    r"^v?[0-9][0-9._TZ-]*$"  # 41, v1.2.0, 2026-12-24T0300
    r"|(^|(?<=[-_]))[0-9a-f]{7,40}$"  # 3f9c2ab, shop-3f9c2ab, shop-20261224
    r"|[0-9]+(\.[0-9]+)+[a-z0-9.+]*"  # shop-1.3.0rc1, python3.15
    r"|(?i:(?<![a-z])(blue|green)(?![a-z]))"  # green, shop-blue, blue.shop.example
)
"""The directory of a release is usually named after its number, time, commit or colour."""
_MODULE: Final = "module"


def make_digest(key: str | Path) -> str:
    """Return a short hash for the name of a default directory."""
    return hashlib.sha256(os.fsencode(key)).hexdigest()[:_DIGEST_LENGTH]


def make_stem(module: Path) -> str:
    """Return how the names of the default directories of a module's nodes begin."""
    return f"{_name_module(module)}-{make_digest(module)}"


def in_any_release(module: Path) -> Path:
    """Return the part of a module's path that its releases share.

    An installed module is the same in every environment, because an upgrade may create a new one.
    """
    for directory in module.parents:
        if directory.name in INSTALL_DIRECTORIES:
            return module.relative_to(directory)
    return Path(*(_RELEASE.sub("*", part) for part in module.parts))


def note_module(directory: Path, application: Application) -> None:
    """Note which module uses a default directory, and for what kind of node."""
    write_note(application.creator.real, directory, _MODULE)
    write_note(application.creator.real, directory, _MODULE, application.description)


def list_left_directories(parent: Path, application: Application) -> list[Path]:
    """Return the default directories with data that the node may have used under another path."""
    directories = filter(has_data, parent.resolve().glob(f"*-{DIGEST_GLOB}.{DIGEST_GLOB}"))
    return [directory for directory in directories if _may_belong_to(directory, application)]


def _may_belong_to(directory: Path, application: Application) -> bool:
    module = application.creator.real
    earlier = read_note(directory, _MODULE)
    if earlier is None:
        return _may_belong_by_name(directory, module)
    is_same_kind = read_note(directory, _MODULE, application.description) is not None
    is_alike = is_same_kind or earlier.parent == module.parent
    return in_any_release(earlier) == in_any_release(module) or (is_alike and _is_gone(earlier))


def _may_belong_by_name(directory: Path, module: Path) -> bool:
    """Judge a directory without a note, as 0.13 and Windows leave it.

    Its name has only the name of its module and a hash of the path. If no path nearby has that
    hash, the module's name must decide.
    """
    name = directory.stem.rpartition("-")[0]
    for earlier in _list_paths_nearby(module, name):
        if make_stem(earlier) == directory.stem:
            return in_any_release(earlier) == in_any_release(module) or _is_gone(earlier)
    return name == _name_module(module)


def _list_paths_nearby(module: Path, name: str) -> Iterator[Path]:
    """Yield the paths of modules called `name` that differ from this path in one part."""
    if name != _name_module(module):
        yield module.parent / f"{name}{module.suffix}"
        yield module.parent.parent / name / module.name  # the `__init__.py` of a package
        return
    for directory in module.parents[:-1]:
        with suppress(OSError):
            for sibling in directory.parent.iterdir():
                yield sibling / module.relative_to(directory)


def _name_module(module: Path) -> str:
    return module.parent.name if module.stem.startswith("__") else module.stem


def _is_gone(module: Path) -> bool:
    """Return whether a module is missing. One in an archive or an executable stays with that."""
    try:
        module.stat()
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    return False
