"""Start a member process, unless another worker is doing that, and wait for the outcome."""

from __future__ import annotations

import importlib
import json
import os
import subprocess
import sys
import threading
import time
from contextlib import closing
from pathlib import Path
from typing import Final

import msgspec

from rafthttp.host.log_lines import Levels, levels_now
from rafthttp.host.place.forks import spawning
from rafthttp.host.place.origin import Origin, entry_module
from rafthttp.host.place.place import Place
from rafthttp.host.place.starting import Starting
from rafthttp.host.protocol.messages import Hello, Supervision

POLL_SECONDS: Final = 0.02
_PAUSE_SECONDS: Final = 1.0
"""At least so long after a member has given up, however many workers want another one."""
_SILENT_ENDS_MAX: Final = 3
"""One process that is killed while it starts is bad luck. So many in a row are a failure."""

test_hook: str | None = None
"""Set by `TestCluster`: a `MODULE:FUNCTION` that the member calls first. The member then stays in
this process group."""


class Order(msgspec.Struct, frozen=True):
    """What a new member process reads from its standard input, as one line of JSON.

    Attributes:
        origin: of the node.
        hello: that of the worker that starts it, with the modules to import for jobs.
        jobs: the names of that worker's jobs.
        has_django: whether Django is set up in that worker.
        directory: where that worker expects the member.
        starting: the descriptor of the locked file `Place.starting`.
        levels: of that worker's loggers.
        argv: its `sys.argv`.
        path: its `sys.path`.
        pythonpath: its variable of this name.
        main_file: the file of its `__main__`.
        main_package: the package of that module.
        test_hook: see above.
        entry: the module that has called `Node.wsgi` or `Node.mount`.
        imports_entry: whether that module sets up Django, because `django.setup()` has failed.
        supervision: set by `rafthttp member`. `origin` and `hello` then only stand in.
    """

    origin: Origin
    hello: Hello
    jobs: tuple[str, ...] = ()
    has_django: bool = False
    directory: str = ""
    starting: int = -1
    levels: Levels = Levels()
    argv: tuple[str, ...] = ()
    path: tuple[str, ...] = ()
    pythonpath: str | None = None
    main_file: str | None = None
    main_package: str | None = None
    test_hook: str | None = None
    entry: str | None = None
    imports_entry: bool = False
    supervision: Supervision | None = None

    @property
    def is_for_task_worker(self) -> bool:
        """Whether `rafthttp worker` has given this order."""
        return self.supervision is not None and self.supervision.is_task_worker

    def line(self) -> bytes:
        """Return that line."""
        return json.dumps(msgspec.to_builtins(self)).encode() + b"\n"  # a path may be no UTF-8


def has_django() -> bool:
    """Return whether `django.setup()` was called in this process."""
    registry = getattr(sys.modules.get("django.apps"), "apps", None)
    return registry is not None and bool(registry.apps_ready)


def import_django_urls() -> Exception | None:
    """Import Django's views, which may declare jobs. Return the error, which a request repeats."""
    try:
        if has_django() and (
            name := getattr(sys.modules["django.conf"].settings, "ROOT_URLCONF", "")
        ):
            importlib.import_module(name)  # only the application's settings name it
    except Exception as error:  # noqa: BLE001 - of the application
        return error
    return None


def launch(
    place: Place, order: Order, *, since: float, greeted: float, stop: threading.Event
) -> str | None:
    """Return when a start of a member is over, so that the worker should greet again.

    Args:
        place: of the member.
        order: its first three fields.
        since: when the worker began to look for a member. Earlier failures do not count.
        greeted: when it last found none, or an outdated one.
        stop: ends the wait.

    Returns:
        Why no member starts, if that is known already.
    """
    if (starting := Starting.lock(place.starting)) is not None:
        with closing(starting):
            last, now = starting.read(), time.time()
            # A member that was started before this worker's birth may have had other code.
            counts = min(order.hello.born, since) <= last.began <= now
            number = 1
            if last.ended is None:
                if counts and last.began >= since:
                    if last.number >= _SILENT_ENDS_MAX:
                        return _silent_ends()
                    number = last.number + 1
            elif last.reason is None:
                if greeted <= last.ended <= now:
                    return None
            elif counts and last.ended >= since:
                return last.reason
            if last.reason is None or not 0 <= now - (last.ended or 0) < _PAUSE_SECONDS:
                starting.write(last.following(now, number))
                _spawn(_completed(order, place, starting))
    while not stop.wait(POLL_SECONDS) and place.directory.exists():
        if (starting := Starting.lock(place.starting)) is not None:
            starting.close()
            break
    return None


def _silent_ends() -> str:
    return (
        f"the member process ended {_SILENT_ENDS_MAX} times while it started, and gave no reason."
        " It was killed, perhaps for lack of memory, or it crashed: see the server's standard error"
    )


def _completed(order: Order, place: Place, starting: Starting) -> Order:
    main = sys.modules.get("__main__")
    return msgspec.structs.replace(
        order,
        has_django=has_django(),
        directory=os.fspath(place.directory),
        starting=starting.fileno(),
        levels=levels_now(),
        argv=tuple(map(str, sys.argv)),
        path=tuple(map(str, sys.path)),
        pythonpath=os.environ.get("PYTHONPATH"),
        main_file=getattr(main, "__file__", None),
        main_package=getattr(main, "__package__", None),
        test_hook=test_hook,
        entry=entry_module(),
    )


def member_command(module: str, *, is_task_worker: bool = False) -> list[str]:
    """Return the command line of a member process. It names a module for those who look at it."""
    # With -O, the `assert` of a command must be off in every copy of the state.
    flags = ["-P", *["-O"] * sys.flags.optimize, *["-B"] * bool(sys.dont_write_bytecode)]
    program = "rafthttp.node.member_process"
    if is_task_worker:
        program += ".task_program"
    return [python(), *flags, "-m", program, module]


def _spawn(order: Order) -> None:
    with spawning():
        child = subprocess.Popen(  # noqa: S603 - this interpreter
            member_command(order.origin.module),
            stdin=subprocess.PIPE,
            env={**os.environ, "PYTHONPATH": os.pathsep.join(order.path)},
            pass_fds=[order.starting],
            start_new_session=test_hook is None,  # Ctrl-C must not reach it
        )
    # The thread also collects the exit status, so that no zombie is left.
    threading.Thread(
        target=child.communicate, args=(order.line(),), name="rafthttp-parent", daemon=True
    ).start()


def python() -> str:
    """Return the interpreter. Under uWSGI, `sys.executable` is the web server."""
    if Path(sys.executable or "").name.lower().startswith(("python", "pypy")):
        return sys.executable
    names = ("python{}.{}".format(*sys.version_info), "python3")
    found = [
        Path(prefix, "bin", name) for prefix in (sys.prefix, sys.base_prefix) for name in names
    ]
    return os.fspath(next((path for path in found if path.exists()), found[0]))
