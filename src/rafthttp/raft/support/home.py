"""Find the user's home directory, also in a process that has inherited that of another user."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from pathlib import Path


def expand_home(path: str) -> Path:
    """Expand `~` or `~user` at the start of a path.

    supervisord's `user=` changes the user, but leaves `HOME`. So if `HOME` belongs to another user
    and denies access, `~` is the home in the user database. Any other `HOME` may have been chosen,
    and may have a secret or data that would be left behind.

    Raises:
        RuntimeError: The home directory is unknown.
    """
    first, _, rest = path.partition("/")
    if sys.platform != "win32" and first == "~" and _is_closed_by_another_user(Path.home()):
        import pwd

        try:
            own_home = pwd.getpwuid(os.geteuid()).pw_dir
        except KeyError:
            own_home = ""
        if os.path.isabs(own_home):
            return Path(own_home, rest.lstrip("/"))
    return Path(path).expanduser()


def _is_closed_by_another_user(home: Path) -> bool:
    """Return whether another user's directory, `home` or one above it, cannot be entered."""
    home = Path(os.path.realpath(home))
    for directory in (*reversed(home.parents), home):
        try:
            os.stat(os.path.join(directory, os.curdir))  # unlike `os.access`, as the effective user
        except PermissionError:
            with suppress(OSError):
                return directory.stat().st_uid != os.geteuid()
        except OSError:
            return False
    return False
