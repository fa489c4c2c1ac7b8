"""Many large writes at once are all stored, and leave each member within a bound of memory.

With `-s`, the tests print the peaks.
"""

import re
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

import httpx
import psutil
import pytest

from harness.hosts.servers import TODAY
from harness.processes.program import Program
from harness.releases import large_writes
from harness.releases.library import PREVIOUS, build
from harness.servers.ports import free_ports
from harness.waiting import wait_until
from rafthttp import form_cluster

pytestmark = pytest.mark.skipif(
    sys.platform != "linux", reason="the peak of memory is read from /proc"
)

MIB = 1 << 20
SIZED_MIB = 4 * 64 + 250
"""What the manual allows for one namespace or queue. On a busy machine, clients repeat their calls,
and the peak comes closer to it."""
MODULE = large_writes.__name__


def is_ready(address):
    try:
        return httpx.get(f"http://{address}/raft/readyz", trust_env=False).is_success
    except httpx.TransportError:
        return False


def peak_mib(pid):
    return int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) >> 10


@contextmanager
def members(directory, count):
    """Yield the process id of each member, by its address."""
    addresses = [f"127.0.0.1:{port}" for port in free_ports(count)]
    with ExitStack() as stack:
        supervisors = {}
        for address, settings in zip(addresses, form_cluster(directory, addresses), strict=True):
            command = TODAY.command("rafthttp", "member", f"{MODULE}:node", "--listen", address)
            program = Program(command, cwd=directory, env=TODAY.environment(directory) | settings)
            stack.callback(program.shut_down)
            supervisors[address] = psutil.Process(program.pid)
        wait_until(lambda: all(map(is_ready, addresses)), "ready members")
        yield {address: process.children()[0].pid for address, process in supervisors.items()}


@pytest.mark.parametrize(
    ("count", "kind", "route", "clients", "size", "peak_mib_max"),
    [
        (1, "set", "local", 100, MIB, SIZED_MIB),
        (1, "call", "tcp", 100, 990_000, SIZED_MIB),
        (1, "enqueue", "tcp", 100, MIB, SIZED_MIB),
        (1, "call", "local", 10, 16 * MIB - 1024, SIZED_MIB + 400),  # more than the budget takes
        (3, "set", "local", 100, MIB, SIZED_MIB),
    ],
)
def test_all_large_writes_of_earlier_clients_are_stored(
    tmp_path, count, kind, route, clients, size, peak_mib_max
):
    library = build(PREVIOUS)
    environment = library.environment(tmp_path) | {"RAFTHTTP_SECRET_FILE": str(tmp_path / "secret")}
    with members(tmp_path, count) as pids:
        # Of three members, this one usually forwards: a frozen leader is replaced.
        address, pid = next(iter(pids.items()))
        library.run(environment, MODULE, address, pid, kind, route, clients, size)
        peaks = list(map(peak_mib, pids.values()))
    print(f"{clients} times {kind} of {size} bytes by {route}: peaks of {peaks} MiB")
    assert max(peaks) <= peak_mib_max
