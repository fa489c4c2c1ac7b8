"""A node that runs alone needs nothing that Python lacks on Windows.

This only hides those modules and functions. `tools/try_windows.py` runs on Windows itself.
"""

import sys

from harness.processes.program import Program

PROGRAM = """
import asyncio, multiprocessing, os, shutil, signal, socket, sqlite3, ssl, sys, tempfile, time, uuid
import select, starlette.applications, uvicorn, zoneinfo

loop = asyncio.new_event_loop()
sys.platform = "win32"
sys.modules.update(dict.fromkeys(["fcntl", "resource", "termios", "pwd", "grp"]))
for module, names in {
    os: "fork register_at_fork getuid geteuid pread pwrite fchmod fstatvfs O_DIRECTORY sysconf",
    select: "poll epoll POLLIN POLLOUT",
    signal: "SIGHUP SIGKILL SIGSTOP SIGCONT",
    socket: "AF_UNIX SOCK_NONBLOCK SO_REUSEPORT TCP_INFO",
    time: "CLOCK_BOOTTIME clock_gettime_ns",
}.items():
    for name in names.split():
        vars(module).pop(name, None)

from rafthttp.http import raft_protocol
from tools.try_windows import in_memory

loop.run_until_complete(in_memory())
"""


def test_without_posix_a_node_runs_alone_and_a_member_is_refused() -> None:
    done = Program.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
