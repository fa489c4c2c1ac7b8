"""Real Celery workers of the application `celery_tasks`, with real members."""

import json
import os
import sys
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager
from operator import attrgetter
from pathlib import Path
from typing import Any

import pytest

from harness.hosts.host import APPLICATIONS
from harness.processes import preloads
from harness.processes.program import Program
from harness.queues.celery_results import app_with
from harness.servers.processes import serve_cluster
from harness.waiting import TIMEOUT_SECONDS, wait_until
from rafthttp.contrib import clients
from rafthttp.features.queues import calls

POOLS = [
    "prefork",
    *(pytest.param(one, marks=pytest.mark.soak) for one in ("threads", "gevent", "solo")),
]
START_METHODS = {
    name: {"start_method": name, "worker_proc_alive_timeout": 60}
    for name in ("fork", "spawn", "forkserver")
}
"""The settings with which a worker starts its processes in each way. On macOS, it spawns them."""
ALONE = ("--without-mingle", "--without-gossip", "--without-heartbeat")


class Site:
    """Sends the tasks of `celery_tasks`, and starts its workers."""

    module = "celery_tasks"
    preloaded = preloads.CELERY

    def __init__(
        self, stack: ExitStack, directory: Path, addresses: list[str], cluster: Any
    ) -> None:
        self.directory, self.cluster, self._stack = directory, cluster, stack
        self.url = "rafthttp://" + "/,".join(addresses)
        self.app = stack.enter_context(app_with(self.url, broker_url=self.url))
        self.ask = clients.cluster_for(addresses).ask
        (directory / "runs").touch()

    def start(self, *arguments: str, **settings: Any) -> Program:
        """Start a command of Celery with these settings."""
        settings = {"broker_url": self.url, "result_backend": self.url} | settings
        variables = {"CELERY_SETTINGS": json.dumps(settings), "PYTHONPATH": str(APPLICATIONS)}
        process = Program(
            [sys.executable, "-m", "celery", "-A", self.module, *arguments],
            cwd=self.directory,
            env=os.environ | variables,
            start_new_session=True,
            preloaded=() if "gevent" in arguments else self.preloaded,
        )
        return self._stack.enter_context(process)

    def worker(self, pool: str, *flags: str, **settings: Any) -> Program:
        """Start a worker that runs one task at a time, and talks to no other."""
        return self.start("worker", "-P", pool, "-c", "1", *ALONE, *flags, **settings)

    def send(self, name: str, *arguments: Any, **options: Any) -> Any:
        """Send a task, and return its result."""
        return self.app.send_task(name, arguments, **options)

    def step(self, name: str, *arguments: Any, **options: Any) -> Any:
        """Return a signature that ignores the result of the step before it."""
        return self.app.signature(name, arguments, immutable=True, **options)

    def losses(self) -> list[int]:
        """Return how many consumers each message has lost, the oldest first."""
        messages = self.ask(calls.peek("celery/celery"))
        return [message.losses for message in sorted(messages, key=attrgetter("number"))]

    def runs(self) -> list[str]:
        """Return the text of each run of `work` so far."""
        return (self.directory / "runs").read_text().split()[::2]

    def wait_for_active_task(self) -> None:
        """Wait until the main process of the only worker knows that a task runs.

        With prefork, it learns this only after the task has begun. Until then, QUIT makes Celery
        wait for the task instead of ending it, with any broker.
        """
        wait_until(self.runs)
        inspect = self.app.control.inspect(limit=1, timeout=TIMEOUT_SECONDS)
        wait_until(lambda: any((inspect.active() or {}).values()), "the worker has an active task")

    @contextmanager
    def holding(self, text: str) -> Generator[Any]:
        """Send a task that does not end before the block."""
        (gate := self.directory / f"hold-{text}").touch()
        yield self.send("work", text)
        gate.unlink()

    def figures(self) -> Any:
        """Return the figures of the default queue, if it exists."""
        return next(iter(self.ask(calls.read_stats("celery/celery"))), None)

    def wait_for(self, **figures: int) -> None:
        """Wait until the default queue has these figures.

        With `waiting=0, held=0`, no report of a dead letter may wait either. Only its size shows.
        """
        is_idle = figures.get("waiting") == figures.get("held") == 0

        def holds():
            now = self.figures()
            if is_idle and now and now.size_bytes > now.delayed_bytes:
                return False
            return now and all(getattr(now, name) == value for name, value in figures.items())

        wait_until(holds, f"the queue has {figures}")


def value(result: Any) -> Any:
    """Wait for a task, and return its value."""
    return result.get(timeout=TIMEOUT_SECONDS)


def failure(result: Any) -> Any:
    """Wait until a task has failed, and return its error."""
    wait_until(result.ready, "the task has a final state")
    assert result.state == "FAILURE"
    return result.result


@pytest.fixture
def open_site(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, own_adapters: None
) -> Generator[Callable[..., Site]]:
    """A function that starts a cluster, and returns its `Site`."""
    with ExitStack() as stack:

        def open_site(size=1, hosts=None):
            cluster = stack.enter_context(hosts or serve_cluster(tmp_path, size))
            monkeypatch.setenv("RAFTHTTP_SECRET_FILE", str(cluster.secret_file))
            if hosts is None:
                cluster.start_all()
            return Site(stack, tmp_path, [one.address for one in hosts or cluster.nodes], cluster)

        yield open_site
