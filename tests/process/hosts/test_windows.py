"""A node that runs alone, and the adapters, need nothing that Python lacks on Windows.

This only hides those modules and functions. The wide part `systems` runs Windows' own Python.
"""

import sys

from harness.processes.program import Program

WITHOUT_POSIX = """
import asyncio, multiprocessing, os, shutil, signal, socket, sqlite3, ssl, sys, tempfile, time, uuid
import psutil, select, starlette.applications, uvicorn, zoneinfo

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
"""

NODE = """
from rafthttp import ConfigError, Node
from rafthttp.http import raft_protocol

async def main():
    node = Node()
    async with node, node.lock("a") as lock:
        print("fence", lock.fence > 0)
    try:
        await Node(address="127.0.0.1:1", members=["127.0.0.1:1", "192.0.2.1:1"]).start()
    except ConfigError as error:
        print(error)

loop.run_until_complete(main())
"""

# These libraries would load the parts of Python that only Windows has.
LIBRARIES = "import celery.beat, celery.concurrency.prefork, celery.worker.consumer, flask, limits"

ADAPTERS = """
import importlib, mmap, pkgutil
import rafthttp.contrib

class NamedMapping(mmap.mmap):
    def __new__(cls, *args, tagname=None):  # only Windows has that argument
        return super().__new__(cls, *args)

mmap.mmap = NamedMapping

for module in pkgutil.walk_packages(rafthttp.contrib.__path__, "rafthttp.contrib."):
    if not module.name.endswith(".database_scheduler"):  # it needs a site of Django
        importlib.import_module(module.name)
assert "rafthttp.contrib.celery.worker" in sys.modules
"""


def test_without_posix_a_node_runs_alone_and_a_member_is_refused() -> None:
    done = Program.run([sys.executable, "-c", WITHOUT_POSIX + NODE], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert done.stdout.startswith("fence True\na member of a cluster with other machines cannot")


def test_without_posix_every_adapter_can_be_imported() -> None:
    program = LIBRARIES + WITHOUT_POSIX + ADAPTERS
    done = Program.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
