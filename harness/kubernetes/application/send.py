"""Each second, send a task, park another in a queue without workers, and use Django's cache."""

import os
import threading
import time
import uuid
from collections.abc import Callable

from django.conf import settings
from django.core.cache import cache
from tasks import report, work

_INTERVAL_SECONDS = 1.0


def _park(name: str) -> None:
    work.apply_async((name,), queue="parked")


def _use_cache(name: str) -> None:
    cache.set("last", name)
    if (found := cache.get("last")) != name:
        report("wrong value", name, repr(found))


def _repeat(event: str, call: Callable[[str], object]) -> None:
    while True:
        name = uuid.uuid4().hex
        try:
            call(name)
        except Exception as error:  # noqa: BLE001 - the test judges it
            report("failed", event, repr(error))
        else:
            report(event, name)
        time.sleep(_INTERVAL_SECONDS)


if __name__ == "__main__":
    url = os.environ["CELERY_BROKER_URL"]
    backend = {"BACKEND": "rafthttp.contrib.django.Cache", "LOCATION": url}
    settings.configure(SECRET_KEY=uuid.UUID(int=0).hex, CACHES={"default": backend})
    for arguments in (("sent", work.delay), ("parked", _park), ("cached", _use_cache)):
        threading.Thread(target=_repeat, args=arguments).start()
