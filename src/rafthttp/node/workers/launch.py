"""Start a member process, unless another worker is doing that."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from pathlib import Path
from typing import Final

import msgspec

from rafthttp.node.workers.messages import Hello
from rafthttp.node.workers.origin import Origin
from rafthttp.node.workers.place import Place
from rafthttp.raft.storage.private_files import open_file
from rafthttp.raft.storage.system import lock_file, read_start

_PROGRAM: Final = (
    "import sys; sys.path[:] = sys.argv[1:]; {prelude}"
    "from rafthttp.node.member_process.__main__ import main; main()"
)

test_prelude = ""
"""Set by `TestCluster`: code that the member runs first. It then stays in this process group."""

_REASON_BYTES_MAX: Final = 1 << 14


class Order(msgspec.Struct, frozen=True):
    """What a new member process reads from its standard input.

    Attributes:
        origin: of the node.
        modules: further modules to import: those of its jobs.
        has_django: whether to call `django.setup()` first.
        hello: that of the worker that starts it.
        starting: the descriptor of the locked file `Place.starting`.
    """

    origin: Origin
    modules: tuple[str, ...]
    has_django: bool
    hello: Hello
    starting: int


def launch(
    place: Place, origin: Origin, modules: tuple[str, ...], hello: Hello, since: float
) -> str | None:
    """Start a member, unless one is starting. If one has failed `since` a time, return why."""
    starting = open_file(place.starting, os.O_RDWR | os.O_CREAT)
    try:
        try:
            lock_file(starting)
        except BlockingIOError:
            return None
        reason = read_start(starting, _REASON_BYTES_MAX)
        if reason and os.fstat(starting).st_mtime > since:
            return reason.decode(errors="replace")
        os.ftruncate(starting, 0)
        django = sys.modules.get("django.apps")
        order = Order(origin, modules, bool(django and django.apps.apps_ready), hello, starting)
        child = subprocess.Popen(  # noqa: S603 - this interpreter
            [_python(), "-c", _PROGRAM.format(prelude=test_prelude), *sys.path],
            stdin=subprocess.PIPE,
            pass_fds=[starting],
            start_new_session=not test_prelude,  # Ctrl-C must not reach it
        )
        message = msgspec.msgpack.encode(order)
        threading.Thread(target=child.communicate, args=(message,), daemon=True).start()
    finally:
        os.close(starting)
    return None


def _python() -> str:
    """Return the interpreter. Under uWSGI, `sys.executable` is the web server."""
    if Path(sys.executable).name.startswith(("python", "pypy")):
        return sys.executable
    return os.fspath(Path(sys.prefix, "bin", "python{}.{}".format(*sys.version_info)))
