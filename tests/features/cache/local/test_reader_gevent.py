"""Under gevent, a loop that polls a key in the table lets the other greenlets run."""

import sys

import pytest

from harness.processes.program import Program

PROGRAM = """
from gevent import monkey; monkey.patch_all()
import gevent, types
from django.conf import settings
settings.configure(SECRET_KEY="s")
from rafthttp.cache import Cache
from rafthttp.contrib import django

reader = types.SimpleNamespace(find=lambda *_: [None])
backend = django.Cache("", {})
backend._cluster.reader = lambda: reader
for cache in (backend, Cache(None, reader=lambda: reader).namespace("n", local_reads=True)):
    other = gevent.spawn(gevent.sleep, 0.01)
    while not other.dead:
        assert cache.get("k") is None
"""


@pytest.mark.wide
def test_a_hit_lets_timers_and_other_greenlets_run():
    Program.run([sys.executable, "-c", PROGRAM], check=True, timeout=60)
