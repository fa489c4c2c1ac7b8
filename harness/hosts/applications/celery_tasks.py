"""A Celery application on `rafthttp://`. Its settings are the JSON in CELERY_SETTINGS.

`work` appends `TEXT PID` to the file `runs`, and does not end while the file `hold-TEXT` exists.
"""

import json
import os
import signal
import time
from pathlib import Path

import billiard
from celery import Celery
from celery.exceptions import Ignore, Reject
from celery.signals import task_revoked
from celery.worker.control import control_command
from celery.worker.request import Request

import rafthttp.contrib.celery  # noqa: F401 - registers the URL

app = Celery(broker="rafthttp://", backend="rafthttp://", fixups=[])
app.conf.update({"task_acks_late": True} | json.loads(os.environ.get("CELERY_SETTINGS", "{}")))
if "start_method" in app.conf:  # Celery's own setting knows no fork server, and misses beat
    billiard.set_start_method(app.conf.start_method, force=True)


async def _headers() -> dict[str, str]:
    return {"X-Site": "shop"}


app.conf.broker_transport_options["headers"] = _headers  # JSON cannot hold it


@app.task(name="work")
def work(text: str) -> str:
    """Note the run, and return the text."""
    with open("runs", "ab", buffering=0) as runs:
        runs.write(f"{text} {os.getpid()}\n".encode())
    while Path(f"hold-{text}").exists():
        time.sleep(0.02)
    return text


@app.task(name="stumble", bind=True)
def stumble(task, times: int) -> int:
    """Succeed after so many retries."""
    if task.request.retries < times:
        raise task.retry(exc=KeyError("not yet"), countdown=0.01)
    return task.request.retries


@app.task(name="postpone", bind=True)
def postpone(task, text: str) -> None:
    """Do as `work`, and retry in a day."""
    work(text)
    raise task.retry(countdown=86400)


@task_revoked.connect
def _note_revocation(request, **_) -> None:
    with open("revoked", "ab", buffering=0) as revoked:
        revoked.write(f"{request.id}\n".encode())


@app.task(name="clock")
def clock() -> float:
    """Return the time."""
    return time.time()


@app.task(name="poison")
def poison() -> None:
    """Kill the process."""
    work("poison")
    os.kill(os.getpid(), signal.SIGKILL)


@app.task(name="misbehave")
def misbehave(way: str, *_) -> str:
    """Note the run, and raise an error until the file `mended` exists."""
    work(way)
    if Path("mended").exists():
        return way
    raise {
        "requeues": Reject("busy", requeue=True),
        "rejects": Reject("never", requeue=False),
        "ignores": Ignore(),
        "raises": KeyError("missing"),
        "exits": SystemExit(3),
        "exhausts": MemoryError(),
    }[way]


class _NotingRequest(Request):
    def on_failure(self, exc_info, **options) -> None:
        work("hook")
        super().on_failure(exc_info, **options)


@app.task(name="hooked", Request=_NotingRequest)
def hooked() -> None:
    """Fail, with a request class that notes this."""
    raise KeyError(work("hooked"))


@app.task(name="inflate")
def inflate(length: int, raises: bool = False) -> str:
    """Return or raise a long text."""
    if raises:
        raise KeyError("x" * length)
    return "x" * length


@app.task(name="alarm")
def alarm(_request, _error, _traceback, text: str) -> None:
    """Do as `work`, as an error callback that Celery calls without a message."""
    work(text)


@control_command()
def break_loop(state) -> None:
    """Raise an error in the worker's loop, which restarts its consumer."""

    def fail() -> None:
        raise state.consumer.connection_errors[0]("broken")

    state.consumer.call_soon(fail)


@control_command()
def echo(_state, length: int) -> str:
    """Reply with a long text."""
    return "x" * length
