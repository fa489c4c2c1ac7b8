"""A `cache.lock` ends at its timeout after its process was killed or frozen."""

import signal
import sys

import pytest

from harness.pages import Terminal
from harness.processes.program import Program
from harness.waiting import TIMEOUT_SECONDS

SETTINGS = """
import sys, time
from django.conf import settings
from django.core.cache import cache

location = {"LOCATION": sys.argv[1], "OPTIONS": {"CALL_TIMEOUT": 60}}
settings.configure(
    SECRET_KEY="s", CACHES={"default": {"BACKEND": "rafthttp.contrib.django.Cache", **location}}
)
"""
HOLDER = """
shortened, extended = cache.lock("shortened", timeout=3600), cache.lock("extended", timeout=5)
assert extended.acquire() and extended.extend(3600)
assert shortened.acquire() and shortened.extend(5, replace_ttl=True)
print("taken", flush=True)
time.sleep(3600)
"""
SUCCESSOR = """
assert cache.lock("shortened").acquire(blocking_timeout=float(sys.argv[2]))
assert not cache.lock("extended").acquire(blocking_timeout=1)
"""


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP])
def test_the_cluster_keeps_the_last_timeout_of_a_holder_that_is_gone(tmp_path, number):
    with Terminal(tmp_path) as terminal:
        terminal.start("rafthttp member --listen 127.0.0.1:8101").wait_for("URL for your settings")
        url = terminal.local("rafthttp://127.0.0.1:8101")
        command = [sys.executable, "-c", SETTINGS + HOLDER, url]
        with Program(command, env=terminal.environment, log=tmp_path / "holder.log") as holder:
            holder.wait_for("taken")
            holder.send_signal(number)
            command = [sys.executable, "-c", SETTINGS + SUCCESSOR, url, str(TIMEOUT_SECONDS)]
            Program.check_output(command, env=terminal.environment, timeout=3 * TIMEOUT_SECONDS)
