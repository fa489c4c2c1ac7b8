"""`Control`: a process's end of the connection to `rafthttp member` or `rafthttp worker`.

    process:     a `ProcessReport` with its place, after its imports
    supervisor:  BEGIN; or the end of the connection, if this process is not needed
    process:     a `ProcessReport` every second, which also shows that its event loop runs
    supervisor:  STOP; the end of the connection without it means that the supervisor was killed

`node/supervision/member_child.py` is the other end.
"""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress

from msgspec.structs import replace

from rafthttp.host.protocol.messages import BEGIN, REPORT_SECONDS, STOP, ProcessReport
from rafthttp.raft.support.tasks import start_task
from rafthttp.support.frames import framed


class Control:
    """Sends reports to the supervisor, and receives its orders `BEGIN` and `STOP`.

    Attributes:
        report: all that this process has reported so far.
    """

    def __init__(self, sock: socket.socket, report: ProcessReport) -> None:
        sock.setblocking(False)
        self._sock = sock
        self.report = report

    def send_report(self, **changes: object) -> None:
        """Change some fields of the report, and send it."""
        self.report = replace(self.report, **changes)
        with suppress(OSError):  # the supervisor has ended, or is stopped
            self._sock.send(framed(self.report))

    async def may_begin(self) -> bool:
        """Wait for the first order, and return whether this process is needed."""
        return await asyncio.get_running_loop().sock_recv(self._sock, 1) == BEGIN

    async def report_until_stop(self) -> bool:
        """Report until this process must stop. Return False if the supervisor was killed."""
        # One task reads across all waits, because a cancelled read might lose the byte.
        reading = start_task(asyncio.get_running_loop().sock_recv(self._sock, 1))
        try:
            while not (await asyncio.wait([reading], timeout=REPORT_SECONDS))[0]:
                self.send_report()
        finally:
            reading.cancel()
        return reading.exception() is None and reading.result() == STOP
