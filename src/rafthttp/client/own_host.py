"""`OwnHost`: how `Client(node)` reaches the member of its host, or says why it cannot.

If the node runs in this process, a call goes to its event loop; otherwise to the local socket. Only
a worker waits for a member, because only a worker starts one.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from rafthttp.client.connection import Frame
from rafthttp.client.local_socket import LocalSocket
from rafthttp.client.order import NoMemberError
from rafthttp.client.pool import Pool
from rafthttp.http.headers import Headers
from rafthttp.http.messages import NOTHING_DONE, ForwardRequest, ForwardResponse
from rafthttp.http.security.access import Principal
from rafthttp.http.streams.call_frames import NOT_DONE
from rafthttp.node.operations.client_format import CALL
from rafthttp.node.parts import NodeParts
from rafthttp.node.web_server import (
    DURING_START_UP,
    has_forking_server,
    is_django_starting,
    is_served_here,
)
from rafthttp.node.workers.host import Host
from rafthttp.node.workers.under_test import is_in_django_test
from rafthttp.raft.errors import ConfigError, ForwardError, Outcome
from rafthttp.raft.storage.system import IS_WINDOWS, lock_file
from rafthttp.raft.support.tasks import start_task
from rafthttp.raft.types import ServerAddress

if TYPE_CHECKING:
    from rafthttp.node.node import Node

_log: Final = logging.getLogger("rafthttp.node")

GRACE_SECONDS: Final = 1.0
"""How long a program that is no worker waits until a worker begins to replace a dead member."""

_ABSENT_SECONDS: Final = 0.25
"""For so long, calls with a stream to another address do not look for the local socket again."""

_REMEDY: Final = (
    "Only a web server starts a member: start it with the same RAFTHTTP_ variables, and send it a"
    " request. A node without workers needs RAFTHTTP_ADDRESS. In a test, write `with node:`"
)


class OwnHost:
    """The way of one client to its node's member. Only its coroutines need the client's loop.

    Args:
        node: the node.
        name: of the client.
        pool: keeps the connections to the local socket.

    Attributes:
        address: of the member, if the settings have one.
        on_state_lost: called when a member has ended that had its state only in memory.
        states_lost: how often that has happened.

    Raises:
        ConfigError: a setting of the node is malformed.
    """

    def __init__(self, node: Node[Any], name: str, pool: Pool) -> None:
        self.on_state_lost: Callable[[], None] = lambda: None
        self.states_lost = 0
        self._node = node
        self._name = name
        self.address = node._host.settings().address
        self._socket = LocalSocket(name, pool, self._connect, self._note_memory)
        self._has_member = False
        """Whether the last attempt has found one."""
        self._shares_port = bool(
            self.address and has_forking_server() and is_served_here(self.address)
        )
        """True for a worker even before its first request."""
        self._blocks_worker = False
        """Whether a call has blocked the event loop of this ASGI worker."""
        self._absent_until = 0.0
        self._memory: object = b""
        self._answering: set[asyncio.Task[ForwardResponse]] = set()
        """Tasks on the node's loop."""

    def prepare(self, *, blocks: bool) -> None:
        """Get ready for a call, on the thread that makes it.

        Raises:
            RuntimeError: the call `blocks` the event loop that must answer it.
        """
        running = self._running_here()
        if running is None:
            if is_in_django_test():
                self._node._host.serve_test_client()
            if blocks and (worker := self._node._runner.worker) is not None:
                self._blocks_worker |= asyncio._get_running_loop() is worker.loop
        elif blocks and asyncio._get_running_loop() is running.loop:
            if getattr(running.loop, "_thread_id", None) not in (None, threading.get_ident()):
                return  # under gevent, the thread of a job is a greenlet beside the loop
            raise RuntimeError(
                "Client would block the event loop of its own node, which must answer it, and"
                " nothing was done. In an async def, use AsyncClient(node), the node itself or the"
                " async methods of a cache. If a library such as slowapi makes the call, create the"
                " node at the top of a module, and serve it under uvicorn with workers=True or"
                " RAFTHTTP_WORKERS=1"
            )

    @property
    def shared_address(self) -> ServerAddress | None:
        """The member's address, if a call that waits may keep this process from accepting there."""
        host = self._node._host
        may_block = host.is_wsgi_worker or self._blocks_worker
        if not (self.address and may_block) or host.private_place is not None:
            return None
        return ServerAddress(self.address)

    @property
    def delays_member(self) -> bool:
        """Whether this host has no member, and a call that waits keeps the next from starting."""
        return self._blocks_worker and not self._has_member

    @property
    def runs_here(self) -> bool:
        """Whether the node runs in this process. A test's node then hides the real member."""
        return self._running_here() is not None

    @property
    def is_absent(self) -> bool:
        """Whether an attempt has just found no member on this host."""
        return not self._has_member and time.monotonic() < self._absent_until

    def admits(self, address: ServerAddress) -> bool:
        """Return whether to ask an address by HTTP. A worker would wait for itself at its own."""
        if self._node._host.private_place is not None:  # a test reaches no real member
            return False
        return address != self.address or not (
            self._has_member or self._is_worker or self._shares_port
        )

    async def call(self, body: bytes, seconds: float) -> Frame:
        """Send a request once; see `LocalSocket.call`."""
        self._has_member = True
        try:
            if (running := self._running_here()) is not None:
                return await self._call_here(running, body, seconds)
            return await self._socket.call(body, seconds)
        except NoMemberError:
            self._has_member, self._absent_until = False, time.monotonic() + _ABSENT_SECONDS
            raise

    def is_in_vain(self, seconds: float) -> bool:
        """Return whether to give up, after no member has listened anywhere for so long."""
        if self._is_worker and not self._blocks_worker:  # a blocked loop starts no member
            return self._node._host.failure is not None
        return seconds >= GRACE_SECONDS and not self._is_starting()

    def close(self) -> None:
        """Stop watching the member."""
        self._socket.close()

    @property
    def _is_worker(self) -> bool:
        runner, host = self._node._runner, self._node._host
        is_asgi = runner.worker is not None and runner.pid == os.getpid() and not host.is_guest
        return is_asgi or host.is_wsgi_worker

    def _running_here(self) -> NodeParts | None:
        runner = self._node._runner
        return runner.running if runner.pid == os.getpid() else None

    def _note_memory(self, memory: object) -> None:
        """Notice a new state. It gives the same fences again, so no lock of the old one counts."""
        before, self._memory = self._memory, memory
        if before and before != memory:
            self.states_lost += 1
            self.on_state_lost()

    def _connect(self) -> socket.socket:
        host = self._node._host
        try:
            if IS_WINDOWS:
                raise FileNotFoundError  # it has no local socket
            place = host.place()
            return place.connect(0)
        except BlockingIOError:
            raise ForwardError("it accepts no connection", outcome=Outcome.DEFINITE) from None
        except (FileNotFoundError, ConnectionRefusedError):
            if self._is_worker:
                text = host.failure or "the member process is still starting"
            else:
                whose = f" of the node in {host.origin.module}" if host.origin.file else ""
                text = f"no member{whose} runs here. {self._remedy()}"
        except (OSError, ConfigError) as error:
            text = (
                f"the local socket cannot be used ({error}). Run this program as the user of the"
                " web server, or set RAFTHTTP_MEMBERS and RAFTHTTP_CLIENT_KEY_FILE for it"
            )
        raise NoMemberError(text, outcome=Outcome.DEFINITE)

    def _remedy(self) -> str:
        if is_django_starting():
            return DURING_START_UP
        runner = self._node._runner
        if runner.has_wsgi and not runner.has_mount and "django.core.asgi" in sys.modules:
            return f"An ASGI server needs `node.mount(application)` in asgi.py. {_REMEDY}"
        return _REMEDY

    def _is_starting(self) -> bool:
        if IS_WINDOWS or Host.is_member_process:
            return False  # a member that calls during its imports would wait for itself
        try:
            with self._node._host.place().starting.open("rb") as file:
                lock_file(file.fileno())
        except BlockingIOError:
            return True
        except (OSError, ConfigError):
            pass
        return False

    async def _call_here(self, running: NodeParts, body: bytes, seconds: float) -> Frame:
        self._note_memory(b"" if self._node._runner.keeps_data else running.tasks)
        loop, ended = asyncio.get_running_loop(), asyncio.Event()
        request = ForwardRequest(CALL, Headers(()), body, Principal(self._name), self._name)
        responses: list[ForwardResponse] = []

        async def answer() -> ForwardResponse:
            assert running.handler.forward is not None, "a node answers forwarded requests"
            return await running.handler.forward(request)

        def begin() -> None:
            self._answering.add(task := start_task(answer()))
            task.add_done_callback(end)

        def end(task: asyncio.Task[ForwardResponse]) -> None:
            self._answering.remove(task)
            if not task.cancelled():
                if (error := task.exception()) is None:
                    responses.append(task.result())
                else:
                    _log.error("a call of %s failed: internal error", self._name, exc_info=error)
            with suppress(RuntimeError):  # the client was closed
                loop.call_soon_threadsafe(ended.set)

        try:
            running.loop.call_soon_threadsafe(begin)
        except RuntimeError:
            text = "the event loop of the node has ended"
            raise NoMemberError(text, outcome=Outcome.DEFINITE) from None
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await ended.wait()
        if not responses:
            raise ForwardError("the node in this process did not answer", outcome=Outcome.UNKNOWN)
        (response,) = responses
        return NOT_DONE if response.headers == NOTHING_DONE else response.status, response.body
