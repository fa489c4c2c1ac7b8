"""A Celery task that reads a cache. As a program, this is `local_script.py` through that task."""

import json
import sys

from celery import Celery
from local_caches import CACHES

import rafthttp.contrib.celery  # noqa: F401 - registers the URL

app = Celery(broker="rafthttp://", backend="rafthttp://", fixups=[])


@app.task(name="read")
def read(name, key):
    return CACHES[name]().get(key)


if __name__ == "__main__":
    for line in sys.stdin:
        print(json.dumps(read.delay(sys.argv[1], line.strip()).get(timeout=60)))
