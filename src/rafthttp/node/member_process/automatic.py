"""`AutomaticMember`: a member that a worker has started. It lives as long as its web server."""

from __future__ import annotations

import asyncio
import faulthandler
import logging
import math
import os
import time
from contextlib import AsyncExitStack, suppress
from typing import Final

from msgspec.structs import replace

from rafthttp.host.launch import Order
from rafthttp.host.place.processes import Process
from rafthttp.host.protocol import messages
from rafthttp.host.protocol.messages import Hello, Welcome
from rafthttp.member.monitoring.poll import REPORT
from rafthttp.node.member_process.local_server import Serve
from rafthttp.node.member_process.member import TICK_SECONDS, Member
from rafthttp.node.served import ServedNode, refusal_of_other
from rafthttp.raft.errors import ConfigError, RaftError

_log: Final = logging.getLogger("rafthttp.workers")

HAND_OVER_AFTER_SECONDS = 30.0
"""From the last worker's end, while its master lives. Other members may not reach this one."""

WATCHDOG_SECONDS = 30.0
"""How long a task may block the event loop. It is the default of `rafthttp member`, too."""

_KNOCK_SECONDS: Final = 1.0
_RETURN_SECONDS: Final = 1.0
"""How long a worker that still runs may take to attach again."""


class AutomaticMember(Member):
    """Is replaced when a worker has newer code or settings.

    Args:
        node: as for `Member`.
        order: as for `Member`.
        began: as for `Member`.
        serve_log: serves the connections for log lines.
    """

    def __init__(self, node: ServedNode, order: Order, began: float, serve_log: Serve) -> None:
        super().__init__(node, order, began)
        self._serve_log = serve_log
        self._expected = (Process.of(self._first.pid), math.inf)
        """A worker that is about to attach, and until when."""

    def check(self) -> None:
        """Raise what can be known before a predecessor has stopped."""
        if os.fspath(self._place.directory) != self._order.directory:
            raise ConfigError(
                f"the node has other settings at each import of {self._order.origin.module}."
                " Give it the same id, address and absolute data_dir in every process"
            )
        if (remedy := self._node._host.why_away()) is not None:
            raise ConfigError(f"no worker may start this member. {remedy}")
        super().check()

    async def _greet_predecessor(self) -> Welcome | None:
        await self._try_code()
        return await self._greet(replace(self._first, server_id=self._settings.id))

    async def _open_services(self, stack: AsyncExitStack) -> dict[bytes, Serve]:
        del stack
        self._node._runner.is_mounted = self._first.has_copy  # such workers run the jobs
        return {messages.LOG: self._serve_log}

    def _report_start(self, predecessor: Welcome | None) -> None:
        super()._report_start(predecessor)
        missing = sorted({*self._order.jobs} - {*self._node.job.names})
        if missing and not self._first.has_copy:
            _log.error(
                "%s: these jobs do not run, because no import declares them in the member process:"
                " %s. Declare them at the top of a module, not in a function that the server calls",
                self._name,
                ", ".join(missing),
            )

    async def _feed_watchdog(self) -> None:
        """End this process with its stacks if its loop is blocked. No supervisor would do that."""
        while not self._is_stopping:  # a stop sets the same timer
            faulthandler.dump_traceback_later(WATCHDOG_SECONDS, exit=True, file=2)
            await asyncio.sleep(messages.REPORT_SECONDS)

    async def _live(self) -> str:
        if self._node.job.runs_tasks:
            self._tasks.start("feeds its watchdog", self._feed_watchdog())
        alone_since = knocked_at = time.monotonic()
        while not self._is_stopping:
            if self._workers:
                self._changed.clear()
                await self._changed.wait()
                alone_since = knocked_at = time.monotonic()
                continue
            now = time.monotonic()
            if self._is_terminated or not self._has_server():
                return "its web server has ended"
            if now > knocked_at + _KNOCK_SECONDS and self._settings.address:
                knocked_at = now
                self._tasks.start("looks for a worker", self._knock())
                if now > alone_since + HAND_OVER_AFTER_SECONDS:
                    self._tasks.start("hands over", self._hand_over())
            self._changed.clear()
            await asyncio.sleep(TICK_SECONDS)
            if self._changed.is_set():  # a worker has come and gone
                alone_since = time.monotonic()
        return "a successor has newer code or settings"

    def _has_server(self) -> bool:
        worker, until = self._expected
        if self._workers or any(master.is_running() for master in self._masters):
            return True
        return time.monotonic() < until and worker.is_running()

    def _server_pids(self) -> set[int]:
        masters = {one.pid for one in (*self._masters, self._expected[0])}
        return masters | {one.pid for one in self._workers.values()}

    def _on_worker(self, hello: Hello, *, is_attached: bool) -> None:
        super()._on_worker(hello, is_attached=is_attached)
        if not is_attached:
            self._expected = (Process.of(hello.pid), time.monotonic() + _RETURN_SECONDS)
        elif hello.master is not None:
            self._masters.add(hello.master)
        self._note_servers()

    async def _knock(self) -> None:
        """Send a request to the own address. An idle worker takes it, and is then attached."""
        with suppress(RaftError):
            layer = self._node._runner.parts().layer
            await layer.forward(layer.address, REPORT, b"", _KNOCK_SECONDS)

    def _welcome(self, hello: Hello) -> Welcome:
        """Refuse another server's node while this member's server runs. A reload may change it."""
        pid = os.getpid()
        if hello.is_guest or hello.is_supervised:
            refusal = refusal_of_other(self._node, hello.server_id, hello.address)
            return Welcome(pid, hello.is_supervised and refusal is None, refusal)
        is_other = hello.identity != self._first.identity and hello.master not in self._masters
        if is_other and self._has_server():
            refusal = (
                f"{self._place.data_dir or self._place.directory} is in use by process {pid}, the"
                f" member of {self._first.identity}. This node is {hello.identity}: give it a data"
                " directory of its own, or stop the other server"
            )
            return Welcome(pid, is_outdated=False, refusal=refusal)
        return self._code.welcome(hello)
