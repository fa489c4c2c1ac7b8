"""`Host`: one process's way to the member process of its host."""

from __future__ import annotations

import atexit
import hashlib
import importlib
import logging
import math
import os
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from functools import partial
from typing import ClassVar, Final

import msgspec

from rafthttp.node.settings import NodeSettings
from rafthttp.node.workers.launch import POLL_SECONDS, Order, has_django, launch
from rafthttp.node.workers.log_lines import follow_log, log_to_server
from rafthttp.node.workers.messages import WORKER, Hello, Welcome, framed, read_frame
from rafthttp.node.workers.origin import Origin
from rafthttp.node.workers.place import Place
from rafthttp.node.workers.processes import birth, master
from rafthttp.node.workers.under_test import is_under_test_runner
from rafthttp.raft.errors import ConfigError, ShutdownError
from rafthttp.raft.storage.system import IS_WINDOWS
from rafthttp.raft.support.backoff import backoff
from rafthttp.raft.support.inputs import parse_switch
from rafthttp.raft.support.threads import start_thread

_log: Final = logging.getLogger("rafthttp.workers")

_LOOK_SECONDS: Final = 0.2
"""How soon a worker that waits for a slow member sees that it should stop."""
_SLOW_SECONDS: Final = 5.0
_RETRY_SECONDS: Final = 1.0
_RETRY_SECONDS_MAX: Final = 5.0
"""After a member that did not start. The pause doubles."""
_URLS_SECONDS: Final = 3.0
_LATE_JOBS_SECONDS: Final = 5.0
"""Between two looks whether a module that was imported late has declared a job."""


class Host:
    """Finds the member process of one node, and starts it for a worker.

    Args:
        origin: where the node was created.
        settings: its arguments.
        workers: its argument of this name.
        is_typed: whether it has a `StateMachine`.
        job_modules: returns the names of the modules that have its jobs.
        job_names: returns the names of its jobs.
        has_own_stores: whether it was given a `log_store`.

    Attributes:
        workers: see above; `Node.wsgi` sets it.
        spares_loop: whether the node has workers because calls may block its event loop.
        is_guest: whether this is a script, which attaches but neither starts nor replaces a member.
        is_bystander: whether a test client leaves this process a client of a web server's member.
        runs_member: whether the member itself runs in this process.
        private_place: where it listens, if it runs on a thread.
        run_on_thread: starts it there, unless it runs.
        failure: why the last member did not start; None once this process is attached.
    """

    is_member_process: ClassVar[bool] = False
    """Whether this process is the member of some node. It then never becomes a worker."""

    def __init__(
        self,
        origin: Origin,
        settings: NodeSettings,
        *,
        workers: bool | None,
        is_typed: bool,
        job_modules: Callable[[], Iterable[str]],
        job_names: Callable[[], Iterable[str]] = tuple,
        has_own_stores: bool = False,
    ) -> None:
        self.origin = origin
        self._settings = settings
        self.workers = None if workers is None else _is_on(str(workers), "workers")
        self._is_typed = is_typed
        self._job_modules = job_modules
        self._job_names = job_names
        self._has_own_stores = has_own_stores
        self._told_modules = 0
        self._refusal: str | None = None
        self._tidied: set[Place] = set()
        self._follows_log: tuple[int, int] | None = None
        """The process ids of the worker and of the member whose lines it logs."""
        self.runs_member = False
        self.spares_loop = False
        self.is_guest = False
        self.is_bystander = False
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
        return self.spares_loop or _is_on(_workers_variable(), "RAFTHTTP_WORKERS")

    def may_choose_workers(self) -> bool:
        """Return whether the node could have workers, and no setting decides that."""
        if self.workers is not None or _workers_variable():
            return False
        try:
            self.check()
        except ConfigError:
            return False
        return True

    @property
    def is_wsgi_worker(self) -> bool:
        """Whether this process has served a request of `Node.wsgi`."""
        return os.getpid() in self._lifelines

    def wait_attached(self, seconds: float) -> bool:
        """Return whether this process is a WSGI worker that has a member within this time."""
        attached = self._lifelines.get(os.getpid())
        return attached is not None and attached.wait(seconds)

    def settings(self) -> NodeSettings:
        """Return the node's arguments with the environment, or raise `ConfigError`."""
        return self._settings.with_environment()

    def place(self) -> Place:
        """Return where the member listens, or raise `ConfigError`."""
        if self._refusal is not None:  # neither calls nor requests may reach that member
            raise ConfigError(self._refusal)
        return self._own_place()

    def _own_place(self) -> Place:
        return self.private_place or Place.of(self._meeting_settings(), self.origin)

    def _meeting_settings(self) -> NodeSettings:
        """Leave out the files for TLS: a wrong one must not take the workers from their member."""
        variables = {k: v for k, v in os.environ.items() if not k.startswith("RAFTHTTP_TLS_")}
        return self._settings.with_environment(variables)

    def finds_member(self) -> bool:
        """Return whether a member process of this node runs on this host."""
        with suppress(OSError), self.place().connect(_LOOK_SECONDS):
            return True
        return False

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
        if self._has_own_stores:
            raise ConfigError(
                "workers cannot have a log_store: each of them would open it. Pass data_dir=,"
                " or run one ASGI worker, without workers=True or RAFTHTTP_WORKERS"
            )
        if not getattr(sys.modules.get("uwsgi"), "has_threads", True):
            raise ConfigError(
                "this uWSGI lets no thread run between requests, and a worker needs one to replace"
                " its member. Add `enable-threads = true`, or use uWSGI 2.0.27 or newer"
            )
        self.origin.check()

    def serve_test_client(self) -> None:
        """Make this process a worker. In tests, or without settings, the member runs on a thread.

        A view that uses a test client leaves its worker with the member that it has.
        """
        if self.is_bystander:
            return
        if self.private_place is not None or not self.is_wsgi_worker:
            settings = None if is_under_test_runner() else self.settings()
            if settings is None or not (settings.data_dir or settings.members):
                self.run_on_thread()
        self.keep_attached()

    def keep_attached(self) -> None:
        """Make this process a WSGI worker, which starts a member whenever there is none."""
        pid = os.getpid()
        if pid in self._lifelines or self.runs_member or Host.is_member_process:
            return
        attached = threading.Event()
        if self._lifelines.setdefault(pid, attached) is attached:
            stay = partial(self._stay_attached, attached)
            start_thread(threading.Thread(target=stay, name="rafthttp-worker", daemon=True))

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
        log_to_server()
        failures = 0
        while not stop.is_set():
            try:
                sock = self._attach(has_copy, stop)
            except (ConfigError, OSError) as error:
                if is_first:
                    raise ConfigError(str(error)) from None
                if str(error) != self.failure:
                    _log.error("this worker has no member, and tries again: %s", error)
                self.failure = str(error)
                stop.wait(backoff(_RETRY_SECONDS, _RETRY_SECONDS_MAX, failures))
                failures += 1
            else:
                self.failure = None
                return sock
        raise ShutdownError("this worker is stopping")

    def _attach(self, has_copy: bool, stop: threading.Event) -> socket.socket:
        self.check()
        if Host.is_member_process:
            raise ConfigError("the application runs its web server or its node when it is imported")
        if self.is_guest:
            return self._attach_guest(has_copy, stop)
        place, since = self._own_place(), time.time()
        with ExitStack() as held:  # an outdated member has a worker until its successor serves
            while not stop.is_set():
                place.prepare()
                hello, greeted = self._hello(has_copy), time.time()
                sock, welcome = _greet(place, hello, stop)
                held.close()
                if sock is not None:
                    held.enter_context(sock)
                self._refusal = welcome.refusal
                if welcome.refusal is not None:
                    raise ConfigError(welcome.refusal)
                if sock is None or welcome.is_outdated:
                    self._tidy_at_exit(place)
                    modules = tuple(dict.fromkeys(hello.modules + welcome.modules))
                    hello = msgspec.structs.replace(hello, modules=modules)
                    order = Order(self.origin, hello, tuple(self._job_names()))
                    failure = launch(place, order, since=since, greeted=greeted, stop=stop)
                    if failure is None:
                        continue
                    if sock is None:
                        raise ConfigError(failure)
                    _log.error("the member keeps its old code: %s", failure)
                held.pop_all()
                self._told_modules = len(hello.modules)
                self._follow_log(place, welcome.pid)
                return sock
        raise ShutdownError("this worker is stopping")

    def _attach_guest(self, has_copy: bool, stop: threading.Event) -> socket.socket:
        hello = msgspec.structs.replace(self._hello(has_copy), born=0.0, master=None, modules=())
        sock, welcome = _greet(self.place(), hello, stop)
        if sock is None:
            raise ConfigError("the member process has ended, and only a web server starts another")
        if welcome.refusal is not None:
            sock.close()
            raise ConfigError(welcome.refusal)
        return sock

    def _hello(self, has_copy: bool) -> Hello:
        variables = sorted(item for item in os.environ.items() if item[0].startswith("RAFTHTTP_"))
        origin = hashlib.sha256(repr((self.origin.file, sys.prefix, variables)).encode()).digest()
        is_forked, settings = os.getpid() != self._created_in, self._meeting_settings()
        return Hello(
            os.getpid(),
            birth()[0] if is_forked else self.origin.born,
            origin,
            master(is_forked=is_forked),
            has_copy,
            f"{self.origin.state} (id {settings.id}, address {settings.address})",
            tuple(self._job_modules()),
        )

    def _tidy_at_exit(self, place: Place) -> None:
        """A member that did not start, or was killed, leaves its temporary directory."""
        if place not in self._tidied:
            self._tidied.add(place)
            atexit.register(place.tidy)

    def _follow_log(self, place: Place, member: int) -> None:
        pair = (os.getpid(), member)
        if member != os.getpid() and pair != self._follows_log:
            self._follows_log = pair
            follow_log(place)

    def _stay_attached(self, attached: threading.Event) -> None:
        pid = os.getpid()
        _import_django_urls()
        while os.getpid() == pid:  # a greenlet lives on in a forked child
            with self.attach(has_copy=False, is_first=False) as sock, suppress(OSError):
                attached.set()
                sock.settimeout(_LATE_JOBS_SECONDS)
                while len(tuple(self._job_modules())) <= self._told_modules:
                    with suppress(TimeoutError):
                        if not sock.recv(64):
                            break
            attached.clear()


def _workers_variable() -> str:
    return os.environ.get("RAFTHTTP_WORKERS", "").strip()


def _is_on(text: str, name: str) -> bool:
    try:
        return bool(text.strip()) and parse_switch(text, name)
    except ConfigError as error:
        raise ConfigError(f"{error}. It is a switch: the web server sets their number") from None


def _import_django_urls() -> None:
    """Import Django's views, which may declare jobs. A probe would never make Django do that."""

    def load() -> None:
        with suppress(Exception):  # Django reports it at the next request
            importlib.import_module(sys.modules["django.conf"].settings.ROOT_URLCONF)

    if has_django():
        loading = threading.Thread(target=load, name="rafthttp-urls", daemon=True)
        loading.start()
        loading.join(_URLS_SECONDS)  # that import may itself be waiting for the member


def _greet(
    place: Place, hello: Hello, stop: threading.Event
) -> tuple[socket.socket | None, Welcome]:
    """Return no socket if nobody listens. A member that is slow or stopped is waited for."""
    warn_at = time.monotonic() + _SLOW_SECONDS
    while not stop.is_set():
        try:
            with ExitStack() as stack:
                sock = stack.enter_context(place.connect(_LOOK_SECONDS))
                sock.sendall(WORKER + framed(hello))
                while not _is_readable(sock):
                    if stop.is_set():
                        raise ShutdownError("this worker is stopping")
                    if time.monotonic() > warn_at:
                        warn_at = math.inf
                        _log.warning(
                            "the member process at %s has not answered for %g s, and this worker"
                            " waits for it. It is stopped, or a command, query or job blocks it",
                            place.socket,
                            _SLOW_SECONDS,
                        )
                sock.settimeout(None)
                welcome = read_frame(sock, Welcome)
                stack.pop_all()
                return sock, welcome
        except (FileNotFoundError, ConnectionRefusedError):
            return None, Welcome(0, is_outdated=False)
        except (ConnectionError, BlockingIOError, TimeoutError):  # it ends, or its queue is full
            stop.wait(POLL_SECONDS)
    raise ShutdownError("this worker is stopping")


def _is_readable(sock: socket.socket) -> bool:
    try:
        sock.recv(1, socket.MSG_PEEK)
    except TimeoutError:
        return False
    return True
