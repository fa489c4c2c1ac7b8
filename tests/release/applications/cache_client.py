"""Uses the cache through a `Client`: checks what earlier runs have stored, and stores more.

Its argument is the number of earlier runs.
"""

import math
import sys

from rafthttp import Client

VALUES = {"text": "größe", "bytes": b"\x00\xff", "integer": -(2**40), "empty": ""}
YEAR = 365 * 24 * 3600

runs = int(sys.argv[1])
with Client(timeout=60) as client:
    cache, pages = client.cache, client.cache.namespace("pages", size_max="1MiB")
    for run in range(runs):
        expected = {f"{run}/{key}": value for key, value in VALUES.items()}
        assert cache.get_many([*expected, f"{run}/deleted", f"{run}/expired"]) == expected
        assert cache.ttl(f"{run}/text") == math.inf
        assert pages.get(f"{run}/text") == run
        assert YEAR - 3600 < pages.ttl(f"{run}/text") < YEAR
    assert cache.incr("runs") == runs + 1
    cache.set_many({f"{runs}/{key}": value for key, value in VALUES.items()})
    assert pages.add(f"{runs}/text", runs, ttl=YEAR)
    cache.set(f"{runs}/expired", 1, ttl=0.001)
    cache.set(f"{runs}/deleted", 1)
    assert cache.delete(f"{runs}/deleted")
