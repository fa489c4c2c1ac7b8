"""A task for the application `celery_tasks` that calls a command of `shared.py`."""

from celery_tasks import app, work
from shared import Ledger

from rafthttp import Client

client = Client(app.conf.broker_url)


@app.task(name="write")
def write(text: str) -> int:
    """Note the run, append the text to the ledger, and return its position."""
    return client.call(Ledger.write, work(text))
