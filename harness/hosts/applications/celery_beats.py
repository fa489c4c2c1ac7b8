"""Lets a test stop a Celery beat in the middle of a run, and gives beat a database if it needs one.

A beat that finds the file `pause` removes it, and stops itself just before it publishes.
"""

import os
import signal
from pathlib import Path

from celery import current_app
from celery.signals import before_task_publish


@before_task_publish.connect
def pause_if_requested(**_: object) -> None:
    """Stop this process if the file `pause` exists."""
    if (request := Path("pause")).exists():
        request.unlink()
        os.kill(os.getpid(), signal.SIGSTOP)


if current_app.conf.beat_scheduler.endswith("DatabaseScheduler"):
    import django
    from django.conf import settings
    from django.core.management import call_command

    settings.configure(
        INSTALLED_APPS=["django_celery_beat"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "beat.sqlite3"}},
        MIGRATION_MODULES={"django_celery_beat": None},
        TIME_ZONE="UTC",
        USE_TZ=True,
    )
    django.setup()
    call_command("migrate", run_syncdb=True, verbosity=0)
