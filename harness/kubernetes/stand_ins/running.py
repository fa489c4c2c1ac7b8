"""How the stand-ins run threads and commands, and report what they do."""

import os
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from harness.processes.program import Program

TICK_SECONDS = 0.3
"""How often a stand-in looks at its copy of the API server's objects."""


def note(text: str) -> None:
    """Add a line to the log of the stand-ins."""
    os.write(sys.stdout.fileno(), f"{time.strftime('%T')} {text}\n".encode())


@contextmanager
def ending_cluster_on_error() -> Iterator[None]:
    """Let no stand-in fail unseen."""
    try:
        yield
    except Exception:  # noqa: BLE001 - the top of a thread
        note(traceback.format_exc())
        os._exit(1)


def spawn(function: Callable[..., object], *arguments: object) -> threading.Thread:
    """Run a function in a thread. Its error ends the cluster."""
    guarded = ending_cluster_on_error()(function)
    thread = threading.Thread(target=guarded, args=arguments, daemon=True)
    thread.start()
    return thread


def run(*command: str | Path) -> None:
    """Run a command that must succeed."""
    Program.run(command, check=True)


def timestamp() -> str:
    """Return the time as Kubernetes writes it."""
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
