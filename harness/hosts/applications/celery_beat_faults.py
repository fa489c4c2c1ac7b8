"""Lets the database of a beat fail at each of its statements in turn, and checks what beat sends.

It is a program of its own, because it needs a Django project with django-celery-beat.
"""

import itertools
import logging
import math
from datetime import UTC, datetime

import django
from celery import Celery
from celery.signals import after_task_publish
from django.conf import settings
from django.core.management import call_command
from django.db import OperationalError, connection

from rafthttp.contrib import celery as adapter

LONG_AGO = datetime(2020, 1, 1, tzinfo=UTC)
sent = []


@after_task_publish.connect
def note_task(sender: str, **_: object) -> None:
    """Note the name of a task that beat has sent."""
    sent.append(sender)


class Outage:
    """Fails `length` statements, beginning with the one that has the number `first`."""

    def __init__(self, first: int, length: float) -> None:
        self.first = first
        self.length = length
        self.count = 0

    def __call__(self, execute, *arguments):
        """Run or fail a statement."""
        self.count += 1
        if self.first <= self.count < self.first + self.length:
            raise OperationalError("the database is away")
        return execute(*arguments)


def check_outage(app: Celery, outage: Outage) -> None:
    """Let a beat start, take over, send and read its schedule again, during and after an outage."""
    from django_celery_beat.models import IntervalSchedule, PeriodicTask, PeriodicTasks

    IntervalSchedule.objects.all().delete()
    daily = IntervalSchedule.objects.create(every=1, period="days")
    PeriodicTask.objects.create(name="due", task="due", interval=daily, last_run_at=LONG_AGO)
    sent.clear()
    with connection.execute_wrapper(outage):
        beat = adapter.DatabaseScheduler(app)
        beat.tick()
    PeriodicTasks.update_changed()
    with connection.execute_wrapper(outage):
        beat.tick()
    if not sent:
        with (
            app.connection_for_write() as broker,
            broker.transport.cluster.client.lock("celery/beat:shop", timeout=0),
        ):
            pass  # another beat could take over
    for _ in range(3):
        beat.tick()
    beat.close()
    assert sent == ["due"], (sent, vars(outage))
    assert PeriodicTask.objects.get(name="due").total_run_count == 1, vars(outage)
    assert "configured" in beat.schedule, vars(outage)


def main() -> None:
    """Try a single failure and a lasting outage at each statement, and print how many there are."""
    settings.configure(
        INSTALLED_APPS=["django_celery_beat"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        MIGRATION_MODULES={"django_celery_beat": None},
        TIME_ZONE="UTC",
        USE_TZ=True,
    )
    django.setup()
    call_command("migrate", run_syncdb=True, verbosity=0)
    logging.disable()
    app = Celery("shop", broker="rafthttp://", fixups=[])
    app.conf.result_expires = None
    app.conf.beat_schedule = {"configured": {"task": "configured", "schedule": 86400}}
    for first in itertools.count(1):
        outage = Outage(first, math.inf)
        check_outage(app, outage)
        if outage.count < first:
            print(outage.count)
            return
        check_outage(app, Outage(first, 1))


if __name__ == "__main__":
    main()
