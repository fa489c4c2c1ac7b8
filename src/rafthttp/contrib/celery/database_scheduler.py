"""django-celery-beat's scheduler for several hosts. Django must be set up before this import."""

from django_celery_beat import schedulers

from rafthttp.contrib.celery.scheduler_mixin import SchedulerMixin


class DatabaseScheduler(SchedulerMixin, schedulers.DatabaseScheduler):  # type: ignore[misc]
    """Sends the periodic tasks in Django's database while this beat holds the cluster's lock."""
