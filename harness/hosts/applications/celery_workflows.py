"""Further tasks for `celery_tasks`, which send other tasks. Name this module in `include`."""

from pathlib import Path
from typing import Any

from celery import group
from celery.signals import heartbeat_sent
from celery_tasks import app, work
from kombu.exceptions import OperationalError


@heartbeat_sent.connect
def _note_heartbeat(**_: Any) -> None:
    with open("heartbeats", "ab", buffering=0) as heartbeats:
        heartbeats.write(b".")


@app.task(name="newsletter")
def newsletter(count_max: int) -> int:
    """Fill the queue `mail` until it refuses or the file `enough` exists. Return the count."""
    for sent in range(count_max):
        if Path("enough").exists():
            return sent
        try:
            work.apply_async(["mail"], queue="mail")
        except OperationalError:
            return sent
    return count_max


@app.task(name="delegate", bind=True)
def delegate(task: Any) -> None:
    """Let a group take the place of this task."""
    raise task.replace(group(work.si("left"), work.si("right")))


@app.task(name="extend", bind=True)
def extend(task: Any) -> str:
    """Add a part to the chord of this task."""
    task.add_to_chord(work.si("added"))
    return "extended"


@app.task(name="slip")
def slip() -> None:
    """Fail."""
    raise KeyError("slipped")


@app.task(name="limited", time_limit=3)
def limited() -> None:
    """Run until the hard time limit."""
    Path("hold-limited").touch()
    work("limited")


@app.task(name="apologize")
def apologize(_request: Any, _error: BaseException, _traceback: str | None) -> None:
    """With these parameters, an error callback runs in the process that stores the failure."""
    work("apology")
    work("apologized")
