"""Keep a standalone member from its default directory, once it has run from another one."""

from contextlib import suppress
from pathlib import Path

from rafthttp.http.security.secret_files import state_directory
from rafthttp.member.data_dirs import check_last_run, read_note, write_note
from rafthttp.raft.errors import ConfigError


def check_default_dir(listen: str, default_dir: Path) -> None:
    """Raise `ConfigError` if the member at an address last ran from other data."""
    if last_dir := read_note(_make_key(listen)):
        check_last_run(f"the member at {listen}", default_dir, [last_dir])


def remember_data_dir(listen: str, data_dir: Path) -> None:
    """Note the directory of a member that has started."""
    with suppress(ConfigError):  # without a home, no member gets a default directory
        write_note(data_dir.resolve(), _make_key(listen))


def _make_key(listen: str) -> object:
    """Return the key of a member's note. It has the host, because members may share a port."""
    return state_directory(), "member", listen
