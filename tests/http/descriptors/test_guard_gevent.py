"""The guard of a port works after gevent has removed `select.epoll`."""

import sys

import pytest

from harness.processes.program import Program
from harness.waiting import TIMEOUT_SECONDS

PROGRAM = """
from gevent import monkey
monkey.patch_all()
import asyncio, socket
from rafthttp.http.descriptors.guard import DescriptorGuard

class Guard(DescriptorGuard):
    def check(self, rechecks=0):
        checked.set()

async def main():
    with socket.create_server(("127.0.0.1", 0)) as listening:
        guard = Guard(listening.fileno())
        with socket.create_connection(listening.getsockname()):
            print(await checked.wait())
        guard.close()

checked = asyncio.Event()
asyncio.run(main())
"""


@pytest.mark.wide
def test_the_guard_notices_a_connection_under_gevent():
    command = [sys.executable, "-c", PROGRAM]
    assert Program.check_output(command, text=True, timeout=TIMEOUT_SECONDS) == "True\n"
