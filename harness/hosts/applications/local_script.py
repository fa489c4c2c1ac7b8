"""Prints the value of each key in its input. The argument names a cache of `local_caches.py`."""

import json
import sys

from local_caches import CACHES

for line in sys.stdin:
    print(json.dumps(CACHES[sys.argv[1]]().get(line.strip())))
