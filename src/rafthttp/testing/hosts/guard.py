"""Ends the processes of a host once the test's process has gone, however that ended.

    python -I -S guard.py DESCRIPTOR

It leads the host's process group. The test's process holds the other end of stdin, and the web
server that of the pipe DESCRIPTOR. It imports little, because it lives as long as the host.
"""

from __future__ import annotations

import os
import select
import signal
import sys

_STOP_SECONDS = 6
"""A little more than a web server gives its open responses."""


def main(server_runs: int) -> None:
    """Wait for the end of stdin. Then stop the group, also if it is paused, and kill the rest."""
    for ignored in (signal.SIGHUP, signal.SIGTERM):
        signal.signal(ignored, signal.SIG_IGN)
    while os.read(0, 4096):
        pass
    os.killpg(0, signal.SIGTERM)
    os.killpg(0, signal.SIGCONT)
    poll = select.poll()
    poll.register(server_runs, select.POLLIN)
    poll.poll(_STOP_SECONDS * 1000)
    os.killpg(0, signal.SIGKILL)


if __name__ == "__main__":
    main(int(sys.argv[1]))
