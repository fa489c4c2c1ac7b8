"""`SchedulerMixin`: lets the scheduler of django-celery-beat run on every host."""

from __future__ import annotations

from functools import partial
from typing import Any

from celery import beat

from rafthttp.contrib.celery.beat_lock import BeatLock
from rafthttp.raft.errors import ConfigError


class SchedulerMixin(beat.Scheduler):
    """Lets only the beat that holds a lock send. Put it before django-celery-beat's scheduler.

    The last runs stay in the database. So a task is sent twice if the sender is killed or paused
    after it has found the task due, and before it has saved the run.

    Raises:
        ConfigError: The broker is not `rafthttp://`, or the other base class is not of that kind.
    """

    def __init__(self, app: Any, *args: Any, **kwargs: Any) -> None:
        read_entries = getattr(self, "all_as_schedule", None)
        if read_entries is None:
            raise ConfigError(
                "SchedulerMixin needs django-celery-beat's DatabaseScheduler as the next base"
                " class. Without a database, use rafthttp.contrib.celery:Scheduler"
            )
        self._read_entries = read_entries
        self._beat_lock = BeatLock(app, self._reload_schedule)
        super().__init__(app, *args, **kwargs)
        self.sync_every_tasks = 1  # the next sender must find each run in the database

    def tick(self, *args: Any, **kwargs: Any) -> float:
        """Send a due task if this beat is the sender, and return the seconds to sleep."""
        return self._beat_lock.run_tick(partial(super().tick, *args, **kwargs))

    def close(self) -> None:
        """Save the last runs, and let another beat take over at once."""
        try:
            super().close()
        finally:
            self._beat_lock.close()

    def _reload_schedule(self) -> None:
        """Read the last runs that other beats have saved, which count as no change of schedule."""
        schedule = self.schedule
        entries = self._read_entries()
        schedule.clear()
        schedule.update(entries)
        self.populate_heap()
