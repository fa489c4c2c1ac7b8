"""`Host`: one process's way to the member process of its host."""

from __future__ import annotations

import hashlib
import logging
import os
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from rafthttp.http.servers.descriptors.listening_socket import served_addresses
from rafthttp.node.settings import NodeSettings
from rafthttp.node.workers.launch import launch
from rafthttp.node.workers.messages import WORKER, Hello, Welcome, framed, read_frame
from rafthttp.node.workers.origin import Origin
from rafthttp.node.workers.place import Place
from rafthttp.raft.errors import ConfigError, ShutdownError
from rafthttp.raft.storage.system import IS_WINDOWS
from rafthttp.raft.support.inputs import parse_choice

_log: Final = logging.getLogger("rafthttp.workers")

_GREETING_SECONDS: Final = 5.0
_POLL_SECONDS: Final = 0.02
_RETRY_SECONDS: Final = 1.0
"""After a member that did not start."""

_YES: Final = ("1", "true", "yes", "on")
_NO: Final = ("0", "false", "no", "off")


class Host:
    """Finds the member process of one node, and starts it for a worker.

    Args:
        origin: where the node was created.
        settings: its arguments.
        workers: its argument of this name.
        is_typed: whether it has a `StateMachine`.
        job_modules: returns the names of the modules that have its jobs.

    Attributes:
        workers: see above; `Node.wsgi` sets it.
        runs_member: whether the member itself runs in this process.
        private_place: where it listens, if it runs on a thread.
        run_on_thread: starts it there, unless it runs.
        failure: why the last member did not start; None once this process is attached.
    """

    def __init__(
        self,
        origin: Origin,
        settings: NodeSettings,
        *,
        workers: bool | None,
        is_typed: bool,
        job_modules: Callable[[], Iterable[str]],
    ) -> None:
        self.origin = origin
        self._settings = settings
        self.workers = workers
        self._is_typed = is_typed
        self._job_modules = job_modules
        self.runs_member = False
        self.private_place: Place | None = None
        self.run_on_thread: Callable[[], None] = lambda: None
        self.failure: str | None = None
        self._created_in = os.getpid()
        self._lifelines: dict[int, threading.Event] = {}
        """By process id. An event is set while that WSGI worker is attached."""

    @property
    def uses_workers(self) -> bool:
        """Whether the member runs in another process than this one.

        Raises:
            ConfigError: RAFTHTTP_WORKERS is malformed.
        """
        if self.runs_member:
            return False
        if self.workers is not None:
            return self.workers
        text = os.environ.get("RAFTHTTP_WORKERS", "").strip()
        return bool(text) and parse_choice(text, _YES + _NO, "RAFTHTTP_WORKERS") in _YES

    @property
    def is_wsgi_worker(self) -> bool:
        """Whether this process has served a request of `Node.wsgi`."""
        return os.getpid() in self._lifelines

    @property
    def is_attached(self) -> bool:
        """Whether this process is a WSGI worker that has a member now."""
        return self.wait_attached(0)

    def wait_attached(self, seconds: float) -> bool:
        """Wait for `is_attached`, if this is a WSGI worker, and return it."""
        attached = self._lifelines.get(os.getpid())
        return attached is not None and attached.wait(seconds)

    def settings(self) -> NodeSettings:
        """Return the node's arguments with the environment, or raise `ConfigError`."""
        return self._settings.with_environment()

    def place(self) -> Place:
        """Return where the member listens, or raise `ConfigError`."""
        return self.private_place or Place.of(self.settings(), self.origin)

    def check(self) -> None:
        """Raise `ConfigError` if this node cannot have a member process."""
        if IS_WINDOWS:
            raise ConfigError(
                "workers need Unix sockets that can pass descriptors, and Windows has none. Use"
                " WSL, or serve an ASGI application with one worker, and without workers=True"
            )
        if not self._is_typed:
            raise ConfigError(
                "workers need a StateMachine: each has a copy of the state, and the apply of an FSM"
                " may have effects. Run one worker, without workers=True or RAFTHTTP_WORKERS"
            )
        self.origin.check()

    def serve_test_client(self) -> None:
        """Make this process a worker. Without settings, the member runs on a thread of it."""
        settings = self.settings()
        if self.private_place is None and not (settings.data_dir or settings.members):
            self.run_on_thread()
        self.keep_attached()

    def keep_attached(self) -> None:
        """Make this process a WSGI worker, which starts a member whenever there is none."""
        pid = os.getpid()
        if pid in self._lifelines or self.runs_member:
            return
        attached = threading.Event()
        if self._lifelines.setdefault(pid, attached) is attached:
            threading.Thread(
                target=self._stay_attached, args=(attached,), name="rafthttp-worker", daemon=True
            ).start()

    def attach(
        self, *, has_copy: bool, is_first: bool, stop: threading.Event | None = None
    ) -> socket.socket:
        """Return a blocking connection to a member that is not outdated. Start one if necessary.

        Args:
            has_copy: see `Hello`.
            is_first: whether to raise if no member starts, instead of trying again.
            stop: ends the attempts.

        Raises:
            ConfigError: no member can start, and `is_first` is true.
            ShutdownError: `stop` was set.
        """
        stop = stop or threading.Event()
        while not stop.is_set():
            try:
                sock = self._attach(has_copy, stop)
            except (ConfigError, OSError) as error:
                if is_first:
                    raise ConfigError(str(error)) from None
                if str(error) != self.failure:
                    _log.error("this worker has no member, and tries again: %s", error)
                self.failure = str(error)
                stop.wait(_RETRY_SECONDS)
            else:
                self.failure = None
                return sock
        raise ShutdownError("this worker is stopping")

    def _attach(self, has_copy: bool, stop: threading.Event) -> socket.socket:
        self.check()
        place, hello, began = self.place(), self._hello(has_copy), time.time()
        modules = tuple(self._job_modules())
        while not stop.is_set():
            place.prepare()
            sock, welcome = _greet(place, hello)
            if sock is not None and welcome is not None and not welcome.is_outdated:
                return sock
            failure = launch(place, self.origin, modules, hello, began)
            if failure is not None:
                if sock is None:
                    raise ConfigError(failure)
                _log.error("the member keeps its old code: %s", failure)
                return sock
            stop.wait(_POLL_SECONDS)  # meanwhile the outdated member has a worker
            if sock is not None:
                sock.close()
        raise ShutdownError("this worker is stopping")

    def _hello(self, has_copy: bool) -> Hello:
        variables = sorted(item for item in os.environ.items() if item[0].startswith("RAFTHTTP_"))
        origin = hashlib.sha256(repr((self.origin.file, sys.prefix, variables)).encode()).digest()
        has_master = os.getpid() != self._created_in or bool(served_addresses())
        master = os.getppid() if has_master else None
        return Hello(os.getpid(), self.origin.born, origin, master, has_copy)

    def _stay_attached(self, attached: threading.Event) -> None:
        while True:
            with self.attach(has_copy=False, is_first=False) as sock, suppress(OSError):
                attached.set()
                while sock.recv(64):
                    pass
            attached.clear()


def _greet(place: Place, hello: Hello) -> tuple[socket.socket | None, Welcome | None]:
    try:
        sock = place.connect(_GREETING_SECONDS)
    except OSError:
        return None, None
    try:
        sock.sendall(WORKER + framed(hello))
        welcome = read_frame(sock, Welcome)
    except OSError:
        sock.close()
        return None, None
    sock.settimeout(None)
    return sock, welcome
