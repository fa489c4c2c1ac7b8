"""A small process that ends a process group behind its owner, whatever blocks that group.

    python -I -S guard.py -GROUP [EXTRA_SECONDS]

As for kill(1), a positive number is one process, and 0 its own group.

When its standard input ends, it sends the group SIGTERM, and later SIGKILL. Each line there names
the processes of a web server: once all of them have gone, the group has `END_SECONDS` to end by
itself. It imports little, because it lives as long as the group.
"""

from __future__ import annotations

import os
import select
import signal
import sys
import time

END_SECONDS = 4.5
"""So no job runs five seconds after its server has gone. EXTRA_SECONDS are added, for tasks."""

_LOOK_SECONDS = 0.2
_END_LOOK_SECONDS = 0.02


def main(group: int, extra_seconds: float = 0.0) -> None:
    """Wait for the end of the owner or of the server, and then for that of the group."""
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)  # a unit of systemd sends them to all its processes
    for number in (signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(number, signal.SIG_IGN)
    text, has_owner = b"", True
    while has_owner and _has_server(text):
        if select.select([0], [], [], _LOOK_SECONDS)[0]:
            has_owner = bool(more := os.read(0, 1 << 16))
            text = b"\n".join((text + more).split(b"\n")[-2:])
    seconds = END_SECONDS + extra_seconds
    deadline, is_told = time.monotonic() + seconds, False
    while time.monotonic() < deadline:
        if not is_told and select.select([0], [], [], 0)[0] and not os.read(0, 1 << 16):
            is_told = _send(group, signal.SIGTERM) and _send(group, signal.SIGCONT)
        if not _send(group, 0):
            return
        time.sleep(_END_LOOK_SECONDS)
    if _is_running(pid := abs(group)):
        line = f"rafthttp: process {pid} still ran {seconds:g} s after its server; killed it"
        _send(group, signal.SIGKILL)
        os.write(2, f"{line}\n".encode())
    _send(group, signal.SIGKILL)


def _has_server(text: bytes) -> bool:
    """Return whether a process of the last whole line runs, or no line has named any."""
    pids = text.rpartition(b"\n")[0].split()
    return not pids or any(_is_running(int(pid)) for pid in pids)


def _is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
        with open(f"/proc/{pid}/stat", "rb") as file:
            return file.read().rpartition(b")")[2].split()[:1] != [b"Z"]
    except ProcessLookupError:
        return False
    except OSError:  # it belongs to root, or the system has no /proc
        return True


def _send(group: int, number: int) -> bool:
    try:
        os.kill(group, number)
    except OSError:
        return False
    return True


if __name__ == "__main__":
    main(int(sys.argv[1]), *map(float, sys.argv[2:]))
