"""Members run in real file systems that lack what shared folders lack. This needs root and FUSE."""

import shutil

import pytest

from harness.systems.ways_to_run import WAYS, run_restricted

EXFAT = """
truncate --size 256M disk
mkfs.exfat disk
mount -t exfat-fuse -o loop,uid=1000,gid=1000 disk volume
"""
HAS_ONLY_PLAIN_FILES = """
import os, socket, pytest
open("volume/file", "w").close()
for make in (
    lambda: socket.socket(socket.AF_UNIX).bind("volume/socket"),
    lambda: os.link("volume/file", "volume/link"),
    lambda: os.symlink("file", "volume/symlink"),
    lambda: os.mkfifo("volume/fifo"),
):
    pytest.raises(OSError, make)
status = os.stat("volume/file")
assert (status.st_mode & 0o777, status.st_uid) == (0o777, 1000)
"""

ONE_OWNER = """
mkdir disk
bindfs --force-user=1000 --perms=a+rwx --chmod-deny --chown-deny disk volume
"""
HAS_NO_PRIVATE_SOCKETS = """
import os, socket, pytest
socket.socket(socket.AF_UNIX).bind("volume/socket")
pytest.raises(PermissionError, os.chmod, "volume/socket", 0o600)
status = os.stat("volume/socket")
assert (status.st_mode & 0o777, status.st_uid) == (0o777, 1000)
"""


def need(*programs):
    if missing := [program for program in programs if not shutil.which(program)]:
        pytest.skip(f"needs {', '.join(missing)}")


@pytest.mark.parametrize("way", WAYS)
def test_a_member_runs_on_exfat(tmp_path, way):
    need("mkfs.exfat", "mount.exfat-fuse")
    run_restricted(tmp_path, EXFAT, HAS_ONLY_PLAIN_FILES, way)


@pytest.mark.parametrize("way", ["member", "gunicorn"])
def test_a_member_runs_where_all_files_have_one_owner_and_mode(tmp_path, way):
    need("bindfs")
    run_restricted(tmp_path, ONE_OWNER, HAS_NO_PRIVATE_SOCKETS, way)
