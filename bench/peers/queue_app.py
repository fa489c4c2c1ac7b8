"""The Celery application of `bench.figures.queues`. Run as a program, it is its producer.

QUEUE_BROKER is the broker's URL. Each task that begins appends `TEXT TIME` to the file QUEUE_RUNS,
with the time of the clock that all processes of a machine share.
"""

from __future__ import annotations

import json
import os
import sys
import time

from celery import Celery

_URL = os.environ["QUEUE_BROKER"]

app = Celery("bench", broker=_URL)
app.conf.update(task_acks_late=True, task_ignore_result=True)
if _URL.startswith("rafthttp:"):
    # Importing the transport connects handlers to each task, which would slow the other brokers.
    app.conf.broker_transport = "rafthttp.contrib.celery:Transport"
elif _URL.startswith("amqp:"):
    app.conf.task_default_queue_type = "quorum"
    app.conf.broker_transport_options = {"confirm_publish": True}


@app.task(name="mark")
def mark(text: str, seconds: float) -> None:
    """Note the beginning, and take so long."""
    with open(os.environ["QUEUE_RUNS"], "ab", buffering=0) as runs:
        runs.write(f"{text} {time.monotonic()}\n".encode())
    if seconds:
        time.sleep(seconds)


def produce(prefix: str, count: int, pause: float = 0, seconds: float = 0) -> dict[str, float]:
    """Enqueue tasks one by one, and return when the call for each began."""
    sent: dict[str, float] = {}
    for number in range(count):
        if pause:
            time.sleep(pause)
        text = f"{prefix}{number}"
        sent[text] = time.monotonic()
        mark.delay(text, seconds)
    return sent


if __name__ == "__main__":
    for line in sys.stdin:
        print(json.dumps(produce(**json.loads(line))), flush=True)
