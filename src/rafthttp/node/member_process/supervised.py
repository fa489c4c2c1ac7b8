"""`SupervisedMember`: a member that `rafthttp member` has started, and alone may replace or stop.

`control.py` has their conversation.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
import socket
import time
from collections.abc import Callable
from contextlib import AsyncExitStack, closing, suppress
from typing import Final

from msgspec.structs import replace

from rafthttp.host.greeting import SILENT_SECONDS, kill_silent
from rafthttp.host.launch import Order
from rafthttp.host.place.origin import MAIN_NAMES
from rafthttp.host.place.place import Mark
from rafthttp.host.place.starting import Starting, is_locked
from rafthttp.host.protocol import messages
from rafthttp.host.protocol.messages import REPORT_SECONDS, Hello, Report, Welcome
from rafthttp.node.member_process.control import Control
from rafthttp.node.member_process.first_use import FirstUse
from rafthttp.node.member_process.local_server import Serve
from rafthttp.node.member_process.member import TICK_SECONDS, Member
from rafthttp.node.member_process.own_port import OwnPort
from rafthttp.node.served import ServedNode, refusal_of_other
from rafthttp.raft.errors import ConfigError
from rafthttp.raft.storage.lock import LOCK_FILE
from rafthttp.raft.support.frames import receive_frame

_log: Final = logging.getLogger("rafthttp.workers")

_UNKNOWN_SECONDS: Final = (3.0, 10.0)
"""How long jobs wait for a sign of an ASGI application: without a command, and with one."""
_OLD_WORKER_SECONDS: Final = 45.0
"""A worker that is still there so long after a reload was not replaced, and its jobs count."""
_NOTICES_MAX: Final = 16
_QUIET_SECONDS: Final = 0.5
"""Without a notice for so long, a worker has imported all of its jobs."""
_KILLED_JOB_SECONDS: Final = 0.2
"""For the jobs, if the supervisor was killed: its own supervisor then says that all has stopped."""


class SupervisedMember(Member):
    """Reports to its supervisor, and runs the jobs unless ASGI workers do.

    Args:
        node: as for `Member`.
        order: as for `Member`, with a `supervision`.
        control: the connection to the supervisor.
    """

    def __init__(self, node: ServedNode, order: Order, control: socket.socket) -> None:
        assert order.supervision is not None, "only such an order is given to it"
        self._supervision = order.supervision
        hello = replace(
            node._host.hello(has_copy=False),
            born=time.time(),
            origin=os.urandom(32),  # so a member of release 0.3 takes itself for outdated
            master=order.hello.master,
            modules=order.hello.modules,
            is_supervised=True,
        )
        order = replace(order, origin=node._host.origin, hello=hello)
        super().__init__(node, order, self._supervision.began)
        self._first_use = FirstUse(node, hello, self._supervision)
        report = Report(has_new_workers=False, extra_stop_seconds=self._extra_stop_seconds)
        self._control = Control(control, report)
        self._port = None if self._supervision.listen is None else OwnPort(node, self._supervision)
        self._notices: list[Hello] = []
        self._noticed_at = -math.inf
        self._compared = 0.0
        """The `code_time` of the newest worker whose code was compared."""
        self._jobs_in_workers: bool | None = None
        self._runs_jobs = self._looks_like_wsgi = False
        self._known_at = math.inf
        """From then on, an application that has shown no ASGI worker has none."""
        self._other_files = {hello.file, ""}

    async def supervise(self, on_stopping: Callable[[float], None]) -> None:
        """Ask the supervisor whether this member is needed, and run it if so."""
        place = self._place
        place.prepare()
        self._control.tell(
            directory=os.fsencode(place.directory),
            data_dir=None if place.data_dir is None else os.fsencode(place.data_dir),
            is_beside_server=self._supervision.has_command and await self._is_beside_server(),
        )
        if not await self._control.may_begin():
            return
        reporting = self._tasks.start("reports to its supervisor", self._keep_reporting())
        place.prepare()
        while (starting := Starting.lock(place.starting)) is None:  # noqa: ASYNC110 - a file lock
            await asyncio.sleep(TICK_SECONDS)

        def stopping(extra_seconds: float) -> None:
            on_stopping(extra_seconds)
            self._control.tell(
                is_stopping=True, is_replaced=self._is_replaced, stopped_by=self._stopped_by
            )

        with closing(starting):
            starting.write(starting.read().following(time.time()))
            await self.run(starting, stopping)
        reporting.cancel()

    def terminate(self) -> None:
        """Hand over and end the jobs now. The supervisor says when to stop."""
        super().terminate()
        self._control.tell(is_terminated=True)

    # -- the start

    async def _is_beside_server(self) -> bool:
        """Return whether a web server that still runs has the member, or has started it."""
        place = self._place
        if place.mark() is not None:
            return False
        with suppress(TimeoutError):
            async with asyncio.timeout(SILENT_SECONDS):
                welcome = await self._greet(replace(self._first, born=0.0, is_supervised=False))
            if welcome is not None and welcome.refusal is not None:
                raise ConfigError(welcome.refusal)
            if welcome is not None:
                return not welcome.is_outdated
        if is_locked(place.starting):
            return True
        if place.data_dir is None or (occupation := place.occupy()) is None:
            return False
        with closing(occupation):
            return is_locked(place.data_dir / LOCK_FILE)

    async def _greet_predecessor(self) -> Welcome | None:
        silent_seconds = SILENT_SECONDS + self._place.extra_stop_seconds()
        seconds = None if self._supervision.watches_predecessor else silent_seconds
        with suppress(TimeoutError):
            await self._try_code(seconds)
            async with asyncio.timeout(seconds):
                return await self._greet(self._first)
        if (occupant := self._place.occupant()) is not None:
            kill_silent(occupant)
        return None

    async def _open_services(self, stack: AsyncExitStack) -> dict[bytes, Serve]:
        runner = self._node._runner
        runner.is_mounted = True  # `_place_jobs` starts them
        self._jobs_in_workers = (self._place.mark() or Mark()).jobs_in_workers
        if runner.has_wsgi != runner.has_mount or not runner.mount_has_copy:
            # Django's project may have both, and then only its wsgi.py was imported.
            self._jobs_in_workers = self._jobs_in_workers or not runner.has_wsgi
            self._looks_like_wsgi = runner.has_wsgi
        if self._port is not None:
            stack.push_async_callback(self._port.close)
            await self._port.open()
        return {messages.NOTICE: self._serve_notice}

    def _list_addresses(self) -> list[tuple[str, int]]:
        return super()._list_addresses() if self._port is None else self._port.list_addresses()

    def _report_start(self, predecessor: Welcome | None) -> None:
        self._control.tell(is_serving=True)
        super()._report_start(predecessor)

    # -- the supervisor

    async def _keep_reporting(self) -> None:
        if not await self._control.report_until_stop():
            self._job_seconds = _KILLED_JOB_SECONDS
        self._is_stopping = True
        self._changed.set()

    def _server_pids(self) -> set[int]:
        return {master.pid for master in self._masters}

    async def _live(self) -> str:
        self._wait_for_workers()
        where = None
        while not self._is_stopping:
            self._changed.clear()
            self._first_use.update()
            has_new_workers = self._first_use.has_new_workers(self._workers.values())
            if has_new_workers != self._control.report.has_new_workers:
                self._control.tell(has_new_workers=has_new_workers)
            where = await self._place_jobs(where)
            with suppress(TimeoutError):
                async with asyncio.timeout(REPORT_SECONDS):
                    await self._changed.wait()
        if self._is_replaced:
            return "a successor has newer code or settings"
        self._masters.clear()
        return "`rafthttp member` ends it"

    # -- jobs

    def _wait_for_workers(self) -> None:
        if not self._supervision.has_asgi_server:  # else its workers will show what they are
            self._known_at = time.monotonic() + _UNKNOWN_SECONDS[self._supervision.has_command]

    async def _place_jobs(self, logged: bool | None) -> bool | None:
        """Start or stop the jobs. Return whether the workers have them, if that is known."""
        workers, jobs = list(self._workers.values()), self._node.job
        if workers:
            self._wait_for_workers()
            self._jobs_in_workers = any(one.has_copy for one in workers)
            if self._control.report.jobs_in_workers != self._jobs_in_workers:
                self._control.tell(jobs_in_workers=self._jobs_in_workers)
        elif time.monotonic() > self._known_at and (
            self._jobs_in_workers is None or self._looks_like_wsgi
        ):
            self._jobs_in_workers = False
        if self._jobs_in_workers != logged and jobs.names:
            where = "the ASGI workers" if self._jobs_in_workers else "the member process"
            _log.info("%s: the jobs of this host run in %s", self._name, where)
        may_run = not (self._is_terminated or self._first_use.delays_jobs)
        if self._jobs_in_workers is False and may_run:
            self._runs_jobs = True
            jobs.start()
            self._ask_for_modules([*workers, *self._notices])
        elif self._runs_jobs:
            self._runs_jobs = False
            self._tasks.start("ends the jobs", jobs.stop())
        return self._jobs_in_workers

    def _ask_for_modules(self, hellos: list[Hello]) -> None:
        """Ask for a successor if a worker with this member's code has further jobs."""
        if time.monotonic() < self._noticed_at + _QUIET_SECONDS:
            return
        if self._first_use.is_booting:  # the successor would get no notice of that worker
            return
        released = self._supervision.released
        if time.time() < released + _OLD_WORKER_SECONDS:
            hellos = [one for one in hellos if one.code_time > released]
        own = (one for one in hellos if one.file == self._first.file)
        missing = self._code.lacks(*own) - {*MAIN_NAMES}
        if not missing <= {*self._control.report.modules}:
            self._control.tell(modules=tuple(sorted(missing)))

    # -- workers

    def _welcome(self, hello: Hello) -> Welcome:
        if hello.is_supervised:
            return Welcome(os.getpid(), is_outdated=True)
        refusal = refusal_of_other(self._node, hello.server_id, hello.address)
        if refusal is None and hello.born > self._supervision.began:
            self._warn_of_other_code(hello)
        return Welcome(os.getpid(), is_outdated=False, refusal=refusal)

    def _on_worker(self, hello: Hello, *, is_attached: bool) -> None:
        super()._on_worker(hello, is_attached=is_attached)
        if is_attached:
            self._first_use.note_attached(hello)
        else:
            self._first_use.note_detached(hello)

    def _warn_of_other_code(self, hello: Hello) -> None:
        if hello.file not in self._other_files:
            self._other_files.add(hello.file)
            _log.warning(
                "%s: worker %d has the node of %s, and the member that of %s. Behind a link, give"
                " `rafthttp member` and the server the same --chdir, and send HUP to the former. A"
                " server with --preload needs a restart",
                self._name,
                hello.pid,
                hello.file,
                self._first.file,
            )
        elif hello.file == self._first.file and hello.code_time > self._compared:
            self._compared = hello.code_time
            if hello.code_time > max(self._supervision.began, self._code.changed_at()):
                _log.warning(
                    "%s: worker %d has newer code than the member and its jobs. Send HUP to"
                    " `rafthttp member`",
                    self._name,
                    hello.pid,
                )

    async def _serve_notice(self, sock: socket.socket, _: list[int]) -> None:
        hello = await receive_frame(sock, Hello)
        if self._welcome(hello).refusal is None:
            if self._jobs_in_workers is None:
                self._jobs_in_workers = hello.has_copy
            self._first_use.note_notice(hello)
            if hello.master is not None:
                self._control.tell(has_notice=True)
            others = [one for one in self._notices if one.modules != hello.modules]
            self._notices = [*others[-_NOTICES_MAX:], hello]
            self._noticed_at = time.monotonic()
            self._changed.set()
