"""`supervise`: runs the member and the command of `rafthttp member`, and passes signals on."""

from __future__ import annotations

import asyncio
import logging
import os
import re
import signal
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from rafthttp.node.member_process.guard import END_SECONDS
from rafthttp.node.member_process.guarding import Guard
from rafthttp.node.supervision.children import Child, Children
from rafthttp.node.supervision.keeper import Keeper
from rafthttp.node.supervision.release import Release, name_of_directory
from rafthttp.node.supervision.systemd import Systemd, pass_sockets_on
from rafthttp.node.workers.log_lines import LOG_FORMAT
from rafthttp.node.workers.messages import Supervision
from rafthttp.node.workers.processes import SUPERVISOR
from rafthttp.raft.errors import ConfigError
from rafthttp.raft.support.supervisor import Supervisor
from rafthttp.raft.support.tasks import start_task

_log: Final = logging.getLogger("rafthttp.workers")

_STOPS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT)
_OTHERS: Final = (signal.SIGUSR1, signal.SIGUSR2, signal.SIGTTIN, signal.SIGTTOU, signal.SIGWINCH)
_FROM_TERMINAL: Final = (signal.SIGINT, signal.SIGQUIT, signal.SIGWINCH)

_COMMAND_STOP_SECONDS: Final = 30.0
"""For a command whose member cannot be kept. It is gunicorn's time for open requests."""
_LEFT_SECONDS: Final = 0.3
"""How long the member serves on for the processes that the command has left."""

_ASGI_SERVERS: Final = re.compile(r"(?i)uvicorn|hypercorn|daphne|granian|fastapi|asgi")

_NOT_FOUND: Final = 127
_NOT_RUN: Final = 126


def supervise(
    target: str,
    command: Sequence[str],
    *,
    directory: str | None,
    watchdog: float,
    **port: Any,
) -> int:
    """Run until the command has ended, or without one until a signal. Return the exit code.

    Args:
        target: `MODULE:NODE`.
        command: its words; may be empty.
        directory: the working directory, whose links are followed again at each HUP.
        watchdog: for how many seconds the member may be blocked.
        port: the fields of `Supervision` about the member's own port.

    Raises:
        ConfigError: the member does not start, or cannot be kept.
    """
    logging.basicConfig(format=LOG_FORMAT)
    logging.getLogger("rafthttp").setLevel(logging.INFO)
    name = name_of_directory(command) if directory is None else os.path.abspath(directory)
    try:
        os.chdir(name)
    except OSError as error:
        raise ConfigError(f"cannot change to {name}: {error.strerror}") from None
    os.environ["PWD"] = name  # gunicorn follows it, too
    os.environ[SUPERVISOR] = str(os.getpid())
    is_asgi = bool(_ASGI_SERVERS.search(" ".join(command)))
    supervision = Supervision(target, has_command=bool(command), has_asgi_server=is_asgi, **port)

    async def run() -> int:
        return await _Run(supervision, command, name, watchdog).run()

    return asyncio.run(run())


class _Run:
    def __init__(
        self, supervision: Supervision, words: Sequence[str], directory: str, watchdog: float
    ) -> None:
        self._words, self._directory = words, directory
        self._systemd = Systemd()
        self._children = Children()
        self._keeper = Keeper(
            self._children, supervision, Release.in_directory(directory), watchdog
        )
        self._tasks = Supervisor("rafthttp member")
        self._command: Child | None = None
        self._guard: Guard | None = None
        self._has_terminal = _has_terminal()
        loop = asyncio.get_running_loop()
        self._stop: asyncio.Future[int] = loop.create_future()
        for number in (*_STOPS, *_OTHERS):
            loop.add_signal_handler(number, self._on_signal, number)
        loop.add_signal_handler(signal.SIGHUP, self._on_hang_up)

    async def run(self) -> int:
        keeping = start_task(self._keeper.run())
        waiting = start_task(self._keeper.can_attach.wait())
        try:
            await _first_of(keeping, waiting, self._stop)
            if self._stop.done():
                return 128 + self._stop.result() if self._words else 0
            if not keeping.done():
                if self._words and (code := self._start_command()):
                    return code
                self._systemd.notify("READY=1")
                end = self._stop if self._command is None else self._command.ended
                await _first_of(keeping, end)
            if keeping.done():
                await self._stop_command()
                keeping.result()
            return 0 if self._command is None else self._command.ended.result()
        finally:
            keeping.cancel()
            waiting.cancel()
            await self._end_all()

    def _start_command(self) -> int:
        """Start the command. Return a shell's exit code if that fails, and else 0."""
        if self._keeper.is_beside_server:
            del os.environ[SUPERVISOR]
        try:
            self._command = self._children.start(
                self._words,
                close_fds=False,  # it gets the sockets that this process has inherited
                preexec_fn=partial(pass_sockets_on, os.getpid()),
                # In a group of its own, it gets each signal once. But it could not use a terminal.
                process_group=None if self._has_terminal else 0,
            )
        except OSError as error:
            _log.error("cannot run %s: %s", self._words[0], error.strerror)
            return _NOT_FOUND if isinstance(error, FileNotFoundError) else _NOT_RUN
        if not self._has_terminal:
            self._guard = Guard(self._command.pid)
        return 0

    # -- signals

    def _on_signal(self, number: signal.Signals) -> None:
        if number in _STOPS and not self._stop.done():
            self._stop.set_result(number)
        if number == signal.SIGTERM or (number in _STOPS and self._command is None):
            self._systemd.notify("STOPPING=1")
            self._keeper.prepare_stop()
        if self._command is not None and not (self._has_terminal and number in _FROM_TERMINAL):
            self._command.send(number)

    def _on_hang_up(self) -> None:
        if not self._keeper.is_ending:
            self._tasks.start("reloads", self._reload(self._command))

    async def _reload(self, command: Child | None) -> None:
        """Give the member the new code, and then the command. Otherwise both keep the old one."""
        self._systemd.notify("RELOADING=1", f"MONOTONIC_USEC={time.monotonic_ns() // 1000}")
        is_done = await self._keeper.reload(Release.in_directory(self._directory, time.time()))
        if command is not None and is_done:
            command.send(signal.SIGHUP)
        elif command is not None:
            _log.error("HUP was not passed on, so the command keeps its old code, too")
        self._systemd.notify("READY=1")

    # -- the end

    async def _stop_command(self) -> None:
        if self._command is not None:
            self._command.send(signal.SIGTERM)
            await asyncio.wait([self._command.ended], timeout=_COMMAND_STOP_SECONDS)

    async def _end_all(self) -> None:
        self._keeper.is_ending = True
        await self._tasks.close()
        if self._guard is not None and self._command is not None:
            self._guard.close()  # it ends the processes that the command has left in its group
            deadline = time.monotonic() + _LEFT_SECONDS
            while self._command.send_to_group(0) and time.monotonic() < deadline:  # noqa: ASYNC110 - they are no children
                await asyncio.sleep(_LEFT_SECONDS / 10)
        killed = await self._children.end_all(END_SECONDS, spared=self._keeper.stop())
        if killed:
            _log.warning(
                "these processes had not ended after %g s, and were killed: %s",
                END_SECONDS,
                ", ".join(map(str, killed)),
            )
        self._keeper.close()


async def _first_of(*futures: asyncio.Future[Any]) -> None:
    await asyncio.wait(futures, return_when=asyncio.FIRST_COMPLETED)


def _has_terminal() -> bool:
    """Return whether a person has started this process in the foreground of a terminal."""
    with suppress(OSError):
        return os.tcgetpgrp(0) == os.getpgrp()
    return False
