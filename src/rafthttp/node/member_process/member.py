"""`Member`: when the member process takes over, is replaced, and ends."""

from __future__ import annotations

import asyncio
import os
import socket
import sys
import time
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import Final

from rafthttp.node.member_process.calls import serve_question
from rafthttp.node.member_process.clients import LocalClients
from rafthttp.node.member_process.feed import Feeds
from rafthttp.node.member_process.local_server import LocalServer
from rafthttp.node.member_process.passed import PassedSockets
from rafthttp.node.member_process.served import ServedNode
from rafthttp.node.monitoring.poll import REPORT
from rafthttp.node.parts import HAND_OVER_SECONDS
from rafthttp.node.workers import messages
from rafthttp.node.workers.messages import Hello, Welcome, framed, read_frame, receive_frame
from rafthttp.raft.errors import DirectoryInUseError, RaftError
from rafthttp.raft.support.supervisor import Supervisor

_TICK_SECONDS: Final = 0.05
_FIRST_WORKER_SECONDS: Final = 10.0
_KNOCK_SECONDS: Final = 1.0
_HAND_OVER_AFTER_SECONDS: Final = 30.0
_END_AFTER_SECONDS: Final = 60.0
"""These two count from the last worker's end, while its master lives."""
_PREDECESSOR_SECONDS: Final = 20.0


class Member:
    """Runs a node for the workers of its host.

    Args:
        node: the node, whose modules were imported.
        first: the greeting of the worker that has started this process.
    """

    def __init__(self, node: ServedNode, first: Hello) -> None:
        self._node = node
        self._first = first
        self._place = node._host.place()
        self._files = _file_times()
        self._feeds = Feeds(node)
        self._tasks = Supervisor("the member process")
        self._workers = 0
        self._had_worker = False
        self._master = first.master
        self._is_replaced = False

    async def run(self, on_serving: Callable[[], None]) -> None:
        """Replace an outdated member, and serve until no worker needs this one."""
        node = self._node
        predecessor = self._greet_predecessor()
        if predecessor is not None and not predecessor.is_outdated:
            return
        node._runner.is_mounted = self._first.has_copy  # such workers run the jobs
        self._feeds.begin(is_successor=predecessor is not None)
        async with AsyncExitStack() as stack:
            passed, clients = PassedSockets(node), LocalClients(node)
            for service in (passed, clients, self._feeds):
                stack.push_async_callback(service.close)
            await self._start_node()
            services = {
                messages.PASSED: passed.serve,
                messages.CLIENT: clients.serve,
                messages.QUESTION: partial(serve_question, node),
                messages.WORKER: self._serve_worker,
                messages.SUCCESSOR: self._serve_successor,
            }
            server = LocalServer(self._place, services, str(node._runner.settings.id))
            stack.push_async_callback(server.close)
            stack.push_async_callback(node.stop)
            stack.push_async_callback(server.stop_accepting)
            stack.push_async_callback(self._tasks.close)
            on_serving()
            await self._live()

    def terminate(self) -> None:
        """Hand over now, and end behind the last worker."""
        self._master, self._had_worker = None, True
        self._tasks.start("hands over", self._hand_over())

    def _greet_predecessor(self) -> Welcome | None:
        with suppress(OSError), self._place.connect(_PREDECESSOR_SECONDS) as sock:
            sock.sendall(messages.SUCCESSOR + framed(self._first))
            return read_frame(sock, Welcome)
        return None

    async def _start_node(self) -> None:
        deadline = time.monotonic() + _PREDECESSOR_SECONDS
        while True:
            try:
                return await self._node.start()
            except DirectoryInUseError:
                if time.monotonic() > deadline:
                    raise
            await asyncio.sleep(0.01)

    async def _live(self) -> None:
        began = alone_since = knocked_at = time.monotonic()
        while not self._is_replaced:
            await asyncio.sleep(_TICK_SECONDS)
            now = time.monotonic()
            if self._workers or (not self._had_worker and now < began + _FIRST_WORKER_SECONDS):
                alone_since = now
            elif not _is_alive(self._master) or now > alone_since + _END_AFTER_SECONDS:
                return
            elif now > knocked_at + _KNOCK_SECONDS:
                knocked_at = now
                self._tasks.start("looks for a worker", self._knock())
                if now > alone_since + _HAND_OVER_AFTER_SECONDS:
                    self._tasks.start("hands over", self._hand_over())

    async def _knock(self) -> None:
        """Send a request to the own address. An idle worker takes it, and is then attached."""
        with suppress(RaftError):
            layer = self._node._runner.parts().layer
            await layer.forward(layer.address, REPORT, b"", _KNOCK_SECONDS)

    async def _hand_over(self) -> None:
        with suppress(RaftError):
            await self._node._runner.parts().raft.hand_over(timeout=HAND_OVER_SECONDS)

    async def _serve_worker(self, sock: socket.socket, _: list[int]) -> None:
        loop = asyncio.get_running_loop()
        hello = await receive_frame(sock, Hello)
        await loop.sock_sendall(sock, framed(Welcome(os.getpid(), self._is_outdated(hello))))
        self._workers += 1
        self._had_worker, self._master = True, hello.master
        try:
            if hello.has_copy:
                await self._feeds.serve(sock, hello)
            else:
                while await loop.sock_recv(sock, 64):
                    pass
        finally:
            self._workers -= 1

    async def _serve_successor(self, sock: socket.socket, _: list[int]) -> None:
        is_outdated = self._is_outdated(await receive_frame(sock, Hello))
        answer = framed(Welcome(os.getpid(), is_outdated))
        await asyncio.get_running_loop().sock_sendall(sock, answer)
        self._is_replaced = self._is_replaced or is_outdated

    def _is_outdated(self, hello: Hello) -> bool:
        if hello.born < self._first.born:  # an older worker never brings its code back
            return False
        times = self._files.items()
        return hello.origin != self._first.origin or any(_time_of(one) != at for one, at in times)


def _file_times() -> dict[str, int | None]:
    paths = (getattr(module, "__dict__", {}).get("__file__") for module in [*sys.modules.values()])
    return {path: _time_of(path) for path in paths if isinstance(path, str)}


def _time_of(path: str) -> int | None:
    try:
        return os.stat(path).st_mtime_ns
    except OSError:
        return None


def _is_alive(pid: int | None) -> bool:
    if pid is None:
        return False
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:  # the master may run as root
        pass
    return True
