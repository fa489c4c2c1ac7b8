"""Members run without IPv6, a home or /dev/shm. Namespaces stand for containers, and need root."""

import tempfile
from pathlib import Path

import pytest

from harness.systems.ways_to_run import WAYS, run_restricted

# Docker writes both lines, even for a container without IPv6.
WITHOUT_IPV6 = """
echo 1 > /proc/sys/net/ipv6/conf/all/disable_ipv6
printf '::1 localhost\\n127.0.0.1 localhost\\n' > hosts
mount --bind hosts /etc/hosts
"""
HAS_NO_IPV6 = """
import socket, pytest
assert "::1" in {found[4][0] for found in socket.getaddrinfo("localhost", 0)}
pytest.raises(OSError, socket.create_server, ("::1", 0), family=socket.AF_INET6)
"""

WITHOUT_SHARED_MEMORY = """
mount -t tmpfs tmpfs /dev/shm -o ro
"""
HAS_NO_SHARED_MEMORY = """
import multiprocessing, pytest
pytest.raises(OSError, open, "/dev/shm/file", "w")
pytest.raises(OSError, multiprocessing.Lock)
"""

# It may read everything, so that it can run this Python wherever that is installed.
UNKNOWN_USER = (
    "setpriv --reuid 54321 --regid 54321 --clear-groups"
    " --inh-caps +dac_read_search --ambient-caps +dac_read_search"
)
HOMES = {
    "unset": "unset HOME",
    "missing": "export HOME=/nonexistent",
    "read-only": "mkdir home; mount -t tmpfs -o ro,uid=54321 tmpfs home; export HOME=$PWD/home",
}
HAS_NO_HOME = """
import os, pathlib, pwd, pytest
pytest.raises(KeyError, pwd.getpwuid, os.geteuid())
assert "XDG_STATE_HOME" not in os.environ
with pytest.raises((OSError, RuntimeError)):
    (pathlib.Path.home() / ".local").mkdir(parents=True)
"""


@pytest.mark.parametrize("way", WAYS)
def test_a_member_runs_without_ipv6(tmp_path, way):
    run_restricted(tmp_path, WITHOUT_IPV6, HAS_NO_IPV6, way)


@pytest.mark.parametrize("way", WAYS)
def test_a_member_runs_without_shared_memory(tmp_path, way):
    run_restricted(tmp_path, WITHOUT_SHARED_MEMORY, HAS_NO_SHARED_MEMORY, way)


@pytest.mark.parametrize(
    ("home", "way"),
    [*(("unset", way) for way in WAYS), ("missing", "member"), ("read-only", "application")],
)
def test_a_member_runs_without_a_home(home, way):
    restrict = f"chown -R 54321 .; unset XDG_STATE_HOME; {HOMES[home]}"
    with tempfile.TemporaryDirectory() as directory:  # only root may enter those of pytest
        run_restricted(Path(directory), restrict, HAS_NO_HOME, way, UNKNOWN_USER)
