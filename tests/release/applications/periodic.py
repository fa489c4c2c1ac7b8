"""A schedule for Celery beat. A beat that finds no stored run of `daily` sends it at once."""

import os
from datetime import UTC, datetime

from celery import Celery

app = Celery("shop", broker=os.environ["BROKER"], fixups=[])
app.conf.broker_transport = "rafthttp.contrib.celery:Transport"
app.conf.beat_scheduler = "rafthttp.contrib.celery:Scheduler"
app.conf.beat_schedule = {
    "daily": {
        "task": "report",
        "schedule": 86400,
        "last_run_at": datetime(2020, 1, 1, tzinfo=UTC),
        "options": {"queue": "daily"},
    },
    "often": {"task": "report", "schedule": 0.2, "options": {"queue": "often"}},
}
