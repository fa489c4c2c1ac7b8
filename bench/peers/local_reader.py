"""Time local reads of the cache, for `bench.figures.tracing`.

    python -m bench.peers.local_reader URL

It is a `LineProcess`. A request names the `cache`, and the answer has a read's processor time.
"""

from __future__ import annotations

import json
import sys
import time
from typing import Any, Final

from django.conf import settings

from rafthttp import Client
from rafthttp.contrib.django import Cache

_READS: Final = 500


def _time_read_us(cache: Any) -> float:
    began = time.process_time()
    for _ in range(_READS):
        if cache.get("key") != "value":
            raise RuntimeError("a read has missed")
    return (time.process_time() - began) / _READS * 1e6


if __name__ == "__main__":
    settings.configure(SECRET_KEY="bench")
    caches = {
        "client": Client(sys.argv[1]).cache.namespace("bench", local_reads=True),
        "django": Cache(sys.argv[1], {}),
    }
    for cache in caches.values():
        cache.set("key", "value")
    for line in sys.stdin:
        print(json.dumps({"us": _time_read_us(caches[json.loads(line)["cache"]])}), flush=True)
