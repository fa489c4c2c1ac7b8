"""`manage.py rafthttp_worker`."""

from __future__ import annotations

import os
import signal
from typing import Any, Final

from django.core.management import BaseCommand, CommandError, CommandParser

from rafthttp.contrib.django.tasks_api import task_backends
from rafthttp.contrib.django.tasks_backend import Tasks
from rafthttp.contrib.django.tasks_worker import Worker
from rafthttp.raft.errors import ConfigError

_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, getattr(signal, "SIGHUP", signal.SIGTERM))
_CONCURRENCY_MAX: Final = 1000


class Command(BaseCommand):
    """Runs a `Worker`."""

    help = "Run tasks. TERM, HUP or Ctrl-C lets the running ones finish; a second one does not."

    def add_arguments(self, parser: CommandParser) -> None:
        """Add the options."""
        parser.add_argument("--backend", default="default", help="The alias in TASKS.")
        parser.add_argument("--queue", action="append", help="Can be repeated; by default all.")
        parser.add_argument("--concurrency", type=int, default=1, help="Threads; by default 1.")
        parser.add_argument(
            "--ttl", type=float, default=10, help="Seconds of silence until others get its tasks."
        )

    def handle(self, *_: Any, **options: Any) -> None:
        """Run tasks until a signal arrives."""
        alias, concurrency = options["backend"], options["concurrency"]
        if alias not in task_backends or not isinstance(backend := task_backends[alias], Tasks):
            raise CommandError(f"TASKS has no {alias!r} with rafthttp.contrib.django.Tasks")
        if not (queues := options["queue"] or sorted(backend.queues)):
            raise CommandError(f"the QUEUES of TASKS[{alias!r}] allow any name: give --queue")
        if unknown := backend.queues and set(queues) - backend.queues:
            raise CommandError(f"the QUEUES of TASKS[{alias!r}] lack {', '.join(sorted(unknown))}")
        if not 1 <= concurrency <= _CONCURRENCY_MAX:
            raise CommandError(f"--concurrency must be from 1 to {_CONCURRENCY_MAX}")

        def stop(*_: object) -> None:
            _end_at_signals()
            worker.stop()

        try:
            worker = Worker(backend, queues, concurrency, options["ttl"])
            for number in _SIGNALS:
                signal.signal(number, stop)
            if hasattr(os, "register_at_fork"):  # for a task's own processes
                os.register_at_fork(after_in_child=_end_at_signals)
            self.stdout.write(f"Worker {worker.id} runs the tasks of {', '.join(queues)}.")
            self.stdout.flush()
            worker.run()
        except ConfigError as error:
            raise CommandError(str(error)) from error


def _end_at_signals() -> None:
    for number in _SIGNALS:
        signal.signal(number, signal.SIG_DFL)
