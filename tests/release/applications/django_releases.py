"""Uses Django's cache with three prefixes, and prints the keys that each has, as JSON.

Arguments: `fill` writes more than fits, `write` writes a small key, and `clear` clears one prefix.
"""

import json
import os
import sys

import django
from django.conf import settings
from django.core.cache import caches

PREFIXES = ("", "one", "two")
KEYS = ("early", "late", "new", "throttle_a", "template.cache.a", *map(str, range(8)))
ALIAS = {
    "BACKEND": "rafthttp.contrib.django.Cache",
    "LOCATION": os.environ["RAFTHTTP_ADDRESS"],
    "TIMEOUT": 3600,
    "OPTIONS": {"SIZE_MAX": 100_000},
}
aliases = {prefix or "default": ALIAS | {"KEY_PREFIX": prefix} for prefix in PREFIXES}
settings.configure(SECRET_KEY="only for tests", CACHES=aliases)
django.setup()

for alias in aliases:
    if "fill" in sys.argv:
        for key in ("early", "throttle_a", "template.cache.a"):
            caches[alias].set(key, key)
        for number in range(8):
            caches[alias].set(str(number), bytes(30_000))
        caches[alias].set("late", 1)
    if "write" in sys.argv:
        caches[alias].set("new", 1)
if "clear" in sys.argv:
    caches["one"].clear()
json.dump({alias: sorted(caches[alias].get_many(KEYS)) for alias in aliases}, sys.stdout)
