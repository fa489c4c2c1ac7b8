"""Where a node that runs alone keeps its data, if the user has named no directory.

The directory is named after the real path of the application's file. Each start notes it under all
names of that file, so that the next release behind a link finds it.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import ClassVar, Final

from rafthttp.host.guesses.runners import has_test_runner
from rafthttp.host.place.application import Application
from rafthttp.host.role import ProcessRole, given_role
from rafthttp.http.security.secret_files import STATE_REMEDY, state_directory
from rafthttp.member.data_dirs import has_data, is_writable, read_note, write_note
from rafthttp.member.settings import NodeSettings, refuse_unread_env_file
from rafthttp.raft.errors import ConfigError
from rafthttp.system import HAS_MEMBER_PROCESS

_DIGEST_LENGTH: Final = 12
_REMEDY: Final = f"Set RAFTHTTP_DATA_DIR or pass data_dir=. Or {STATE_REMEDY}"


class DefaultDir:
    """The default data directory of one node.

    Args:
        application: owns the node. A node of this library has none, and so no default directory.
        has_own_stores: whether the node was given a `log_store`.

    Attributes:
        is_served: whether the node serves others. If not, and a function has created it, it stays
            in memory, because a program may run many such nodes.
    """

    is_member_of_test: ClassVar[bool] = False
    """Whether this is a member process that a process of tests has started."""

    def __init__(self, application: Application | None, *, has_own_stores: bool) -> None:
        self.application: Final = application
        self.is_served = False
        self._has_own_stores = has_own_stores
        self._has_test_client = False

    @property
    def is_in_test(self) -> bool:
        """Whether a test uses the node."""
        if self._has_test_client or self.is_member_of_test:
            return True
        role = given_role()
        return has_test_runner() if role is None else role is ProcessRole.TEST

    @contextmanager
    def for_test_client(self) -> Generator[None]:
        """Count as a test during a block, although no test runner is known."""
        self._has_test_client = True
        try:
            yield
        finally:
            self._has_test_client = False

    def find(self) -> Path | None:
        """Return the directory, or None for memory. If `check` would refuse, this does not."""
        with suppress(ConfigError):  # a client needs no directory
            application = self._get_owner()
            if application is not None and not has_test_runner():  # even with a given role
                return _list_directories(application)[0]
        return None

    def check(self, arguments: NodeSettings) -> None:
        """Refuse the start of a member whose missing settings would cost data.

        Raises:
            ConfigError: its members are only in `.env`; or it needs the default directory, and that
                cannot be written, or there are two.
        """
        settings = arguments.with_environment(loads_tls=False)
        if self.application is None or self.is_in_test or settings.members:
            return
        if arguments.members is None:
            refuse_unread_env_file(Path(), self.application.file.real.parent)
        if settings.named_dir or self._get_owner() is None or has_test_runner():
            return
        first, *others = _list_directories(self.application)
        if others:
            raise ConfigError(
                f"{self.application.file.real} has run under several names, and has data in both"
                f" {first} and {others[0]}. Set RAFTHTTP_DATA_DIR or data_dir= to the one that you"
                " mean, or move the other one away"
            )

    def list_used(self) -> list[Path]:
        """Return the default directories that have data of this node."""
        with suppress(ConfigError):
            if (application := self._get_owner()) is not None:
                return list(filter(has_data, _list_directories(application)))
        return []

    def remember(self, directory: Path) -> None:
        """Note the directory under each name of the application's file."""
        if self.application is not None and HAS_MEMBER_PROCESS:
            for name in self.application.file.names:
                write_note(directory, _make_path(self.application, name))

    def _get_owner(self) -> Application | None:
        """Return the application, unless its node gets no default directory."""
        application = self.application
        if application is None or self._has_own_stores or self.is_in_test:
            return None
        return application if application.is_top_level or self.is_served else None


def _list_directories(application: Application) -> list[Path]:
    """Return the directories with data of this node, or else a new one, or raise `ConfigError`."""
    paths = [_make_path(application, name) for name in application.file.names]
    noted = [read_note(path) for path in paths] if HAS_MEMBER_PROCESS else []
    new = paths[-1]
    with_data = [path for path in dict.fromkeys((*noted, new)) if path and has_data(path)]
    if with_data:
        return with_data
    existing = next(path for path in (new, *new.parents) if os.path.exists(path))
    if not (existing.is_dir() and is_writable(existing)):
        raise ConfigError(
            f"this node cannot keep its data in {new}: this user cannot write to {existing}."
            f" {_REMEDY}"
        )
    return [new]


def _make_path(application: Application, name: Path) -> Path:
    try:
        parent = state_directory()
    except ConfigError:
        parent = None
    if parent is None or not parent.is_absolute():
        raise ConfigError(
            "this node has no place for its data: this user has no home directory, or"
            f" XDG_STATE_HOME is relative. {_REMEDY}"
        )
    digest = hashlib.sha256(os.fsencode(f"{name}\0{application.node_key}")).hexdigest()
    title = name.parent.name if name.stem.startswith("__") else name.stem
    return parent / f"{title}-{digest[:_DIGEST_LENGTH]}"
