"""`Member`: when the member process takes over, is replaced, and ends."""

from __future__ import annotations

import asyncio
import logging
import math
import os
import socket
import time
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import Final

import msgspec

from rafthttp.http.security.identity import Identity
from rafthttp.http.security.secret_files import read_lines, shared_secret_file
from rafthttp.node.member_process.calls import serve_question
from rafthttp.node.member_process.clients import LocalClients
from rafthttp.node.member_process.feed import Feeds
from rafthttp.node.member_process.loaded_code import LoadedCode
from rafthttp.node.member_process.local_server import LocalServer, Serve
from rafthttp.node.member_process.passed import PassedSockets
from rafthttp.node.member_process.served import ServedNode
from rafthttp.node.member_process.spare_streams import keep_spare_streams
from rafthttp.node.monitoring.poll import REPORT
from rafthttp.node.parts import HAND_OVER_SECONDS
from rafthttp.node.workers import messages
from rafthttp.node.workers.launch import Order
from rafthttp.node.workers.messages import Hello, Welcome, framed, receive_frame
from rafthttp.node.workers.place import Occupation
from rafthttp.node.workers.processes import Process
from rafthttp.raft.errors import ConfigError, DirectoryInUseError, RaftError
from rafthttp.raft.support.supervisor import Supervisor
from rafthttp.raft.types import ServerID

_log: Final = logging.getLogger("rafthttp.workers")

HAND_OVER_AFTER_SECONDS = 30.0
END_AFTER_SECONDS = 60.0
"""These two count from the last worker's end, while its master lives."""
STOP_SECONDS_MAX = 60.0
"""A stop waits for the threads of jobs, but a successor must not wait for ever."""

_TICK_SECONDS: Final = 0.05
"""Between two looks at the master, while there is no worker."""
_KNOCK_SECONDS: Final = 1.0
_RETURN_SECONDS: Final = 1.0
"""How long a worker that still runs may take to attach again."""
_OTHER_PROCESS_SECONDS: Final = 2.0
"""How long a process that is no member process may take to leave the data directory."""


class Member:
    """Runs a node for the workers of its host.

    Args:
        node: the node, whose modules were imported.
        order: of the worker that has started this process.
        began: when it did so, in seconds since 1970.
        serve_log: serves the connections for log lines.
    """

    def __init__(self, node: ServedNode, order: Order, began: float, serve_log: Serve) -> None:
        self._node = node
        self._order = order
        self._first = first = order.hello
        self._serve_log = serve_log
        self._settings = node._host.settings()
        self._place = node._host.place()
        self._code = LoadedCode(first, began, node.job.modules())
        self._feeds = Feeds(node)
        self._tasks = Supervisor("the member process")
        self._workers: dict[socket.socket, Hello] = {}
        self._masters = {first.master} if first.master else set()
        self._expected = (Process.of(first.pid), math.inf)
        """A worker that is about to attach, and until when."""
        self._changed = asyncio.Event()
        self._is_terminated = False
        self._is_stopping = False

    async def run(self, on_serving: Callable[[], None], on_stopping: Callable[[], None]) -> None:
        """Replace an outdated member, and serve until no worker needs this one."""
        node = self._node
        self._check()
        predecessor = await self._greet_predecessor()
        if predecessor is not None and predecessor.refusal is not None:
            raise ConfigError(predecessor.refusal)
        if predecessor is not None and not predecessor.is_outdated:
            return
        node._runner.is_mounted = self._first.has_copy  # such workers run the jobs
        self._feeds.begin(is_successor=predecessor is not None)
        async with AsyncExitStack() as stack:
            stack.callback(self._place.tidy)
            stack.callback((await self._occupy()).close)
            passed, clients = PassedSockets(node), LocalClients(node)
            for service in (passed, clients, self._feeds):
                stack.push_async_callback(service.close)
            await self._start_node()
            stack.push_async_callback(node.stop)
            services: dict[bytes, Serve] = {
                messages.PASSED: passed.serve,
                messages.CLIENT: clients.serve,
                messages.QUESTION: partial(serve_question, node),
                messages.WORKER: self._serve_worker,
                messages.SUCCESSOR: self._serve_successor,
                messages.LOG: self._serve_log,
            }
            server = LocalServer(self._place, services, self._name)
            stack.push_async_callback(server.close)
            stack.push_async_callback(node.stop)  # a hand-over may need new connections
            stack.push_async_callback(self._tasks.close)
            self._tasks.keep(
                "keeps spare streams",
                lambda: keep_spare_streams(node._runner, self._tasks),
                is_needed=False,
            )
            on_serving()
            self._report_start(predecessor)
            reason = await self._live()
            _log.info("%s: the member process %d ends: %s", self._name, os.getpid(), reason)
            self._is_stopping = True
            on_stopping()

    def terminate(self) -> None:
        """Hand over now, and end behind the last worker."""
        self._is_terminated = True
        self._changed.set()
        self._tasks.start("hands over", self._hand_over())

    @property
    def _name(self) -> str:
        return str(self._node._runner.settings.id)

    # -- the start

    def _check(self) -> None:
        """Raise what can be known before a predecessor has stopped."""
        if os.fspath(self._place.directory) != self._order.directory:
            raise ConfigError(
                f"the node has other settings at each import of {self._order.origin.module}."
                " Give it the same id, address and absolute data_dir in every process"
            )
        self._node._host.check()
        self._settings.check_complete(keeps_data=False, is_typed=True)
        if self._settings.secret_file is not None or self._settings.members:
            lines = read_lines(self._settings.secret_file or shared_secret_file())
            Identity(ServerID("unused"), lines)

    async def _greet_predecessor(self) -> Welcome | None:
        with suppress(OSError), self._place.connect(STOP_SECONDS_MAX) as sock:
            hello = msgspec.structs.replace(self._first, server_id=self._settings.id)
            sock.sendall(messages.SUCCESSOR + framed(hello))
            sock.setblocking(False)
            return await receive_frame(sock, Welcome)
        return None

    async def _occupy(self) -> Occupation:
        """Wait until the member before this one has closed its stores."""
        deadline = time.monotonic() + STOP_SECONDS_MAX + _OTHER_PROCESS_SECONDS
        while (occupation := self._place.occupy()) is None:
            if time.monotonic() > deadline:
                raise DirectoryInUseError(
                    f"another member process has {self._place.directory}, and neither answers nor"
                    " ends. Kill that process"
                )
            await asyncio.sleep(0.005)
        return occupation

    async def _start_node(self) -> None:
        deadline = time.monotonic() + _OTHER_PROCESS_SECONDS
        while True:
            try:
                return await self._node.start()
            except DirectoryInUseError as error:
                if time.monotonic() > deadline:
                    raise DirectoryInUseError(
                        f"{str(error).partition('. A node')[0]}, which runs a node without workers."
                        " Stop that process, or give this node a directory of its own"
                    ) from None
            await asyncio.sleep(_TICK_SECONDS)

    def _report_start(self, predecessor: Welcome | None) -> None:
        name, pid = self._name, os.getpid()
        _log.info("%s: the member runs in process %d", name, pid)
        if self._settings.data_dir is None:
            _log.log(
                logging.INFO if predecessor is None else logging.WARNING,
                "%s: a new member process starts with an empty state. To keep the state, set"
                " RAFTHTTP_DATA_DIR or pass data_dir=",
                name,
            )
        missing = sorted({*self._order.jobs} - {*self._node.job.names})
        if missing and not self._first.has_copy:
            _log.error(
                "%s: these jobs do not run, because no import declares them in the member process:"
                " %s. Declare them at the top of a module, not in a function that the server calls",
                name,
                ", ".join(missing),
            )

    # -- the end

    async def _live(self) -> str:
        """Return why this member should end, once it should."""
        alone_since = knocked_at = time.monotonic()
        while not self._is_stopping:
            if self._workers:
                self._changed.clear()
                await self._changed.wait()
                alone_since = knocked_at = time.monotonic()
                continue
            now = time.monotonic()
            if not self._may_get_worker(now):
                return "its web server has ended"
            if now > alone_since + END_AFTER_SECONDS:
                # Nothing can wake the idle workers of a node without an address.
                if self._settings.data_dir or self._settings.address:
                    return f"it has had no worker for {END_AFTER_SECONDS:g} s"
                alone_since = now
            if now > knocked_at + _KNOCK_SECONDS:
                knocked_at = now
                if self._settings.address:
                    self._tasks.start("looks for a worker", self._knock())
                elif self._code.has_changed():
                    _log.warning(
                        "%s: the code has changed, so jobs pause until the next request", self._name
                    )
                    return "its code has changed, and it has no worker"
                if now > alone_since + HAND_OVER_AFTER_SECONDS and self._settings.address:
                    self._tasks.start("hands over", self._hand_over())
            self._changed.clear()
            await asyncio.sleep(_TICK_SECONDS)
            if self._changed.is_set():  # a worker has come and gone
                alone_since = time.monotonic()
        return "a successor has newer code or settings"

    def _may_get_worker(self, now: float) -> bool:
        worker, until = self._expected
        self._masters = {master for master in self._masters if master.is_running()}
        if self._is_terminated:
            return False
        return bool(self._masters) or (now < until and worker.is_running())

    async def _knock(self) -> None:
        """Send a request to the own address. An idle worker takes it, and is then attached."""
        with suppress(RaftError):
            layer = self._node._runner.parts().layer
            await layer.forward(layer.address, REPORT, b"", _KNOCK_SECONDS)

    async def _hand_over(self) -> None:
        with suppress(RaftError):
            await self._node._runner.parts().raft.hand_over(timeout=HAND_OVER_SECONDS)

    # -- workers and successors

    async def _serve_worker(self, sock: socket.socket, _: list[int]) -> None:
        loop = asyncio.get_running_loop()
        hello = await receive_frame(sock, Hello)
        if self._is_stopping:  # the worker tries again, and finds the next member
            return
        welcome = self._welcome(hello)
        if welcome.refusal is not None:
            await loop.sock_sendall(sock, framed(welcome))
            return
        worker = Process.of(hello.pid)
        self._workers[sock] = hello
        if hello.master is not None:
            self._masters.add(hello.master)
        try:
            await loop.sock_sendall(sock, framed(welcome))
            if hello.has_copy:
                await self._feeds.serve(sock)
            else:
                while await loop.sock_recv(sock, 64):
                    pass
        finally:
            del self._workers[sock]
            self._expected = (worker, time.monotonic() + _RETURN_SECONDS)
            self._changed.set()

    async def _serve_successor(self, sock: socket.socket, _: list[int]) -> None:
        hello = await receive_frame(sock, Hello)
        welcome = Welcome(os.getpid(), True) if self._is_stopping else self._welcome(hello)
        if self._settings.data_dir is not None and hello.server_id not in (None, self._name):
            refusal = (
                f"{self._place.data_dir} has the data of {self._name}, and the id is now"
                f" {hello.server_id}. Correct RAFTHTTP_ID or id=, or use another data directory"
            )
            welcome = Welcome(os.getpid(), is_outdated=False, refusal=refusal)
        await asyncio.get_running_loop().sock_sendall(sock, framed(welcome))
        if welcome.is_outdated:
            self._is_stopping = True
            self._changed.set()

    def _welcome(self, hello: Hello) -> Welcome:
        """Refuse another server's node while this member has workers. A reload may change it."""
        own = [one for one in self._workers.values() if one.identity == self._first.identity]
        is_reload = hello.master is not None and any(one.master == hello.master for one in own)
        if hello.identity != self._first.identity and own and not is_reload:
            refusal = (
                f"{self._place.data_dir or self._place.directory} is in use by process"
                f" {os.getpid()}, the member of {self._first.identity}. This node is"
                f" {hello.identity}: give it a data directory of its own, or stop the other server"
            )
            return Welcome(os.getpid(), is_outdated=False, refusal=refusal)
        return self._code.welcome(hello)
