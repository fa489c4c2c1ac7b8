"""A process that only uses the cache loads no parts of a member."""

import sys

from harness.pages import Terminal
from harness.processes.program import Program
from harness.waiting import TIMEOUT_SECONDS

FIRST_USE = """
import sys
from django.conf import settings
from django.core.cache import cache

location = {"LOCATION": sys.argv[1], "OPTIONS": {"CALL_TIMEOUT": 60}}
settings.configure(
    SECRET_KEY="s", CACHES={"default": {"BACKEND": "rafthttp.contrib.django.Cache", **location}}
)
cache.set("key", "value")
assert cache.get("key") == "value"
print(*sys.modules)
"""
OF_A_MEMBER = (
    "rafthttp.features.cluster_state",
    "rafthttp.host.protocol.questions",
    "rafthttp.http.incoming",
    "rafthttp.member.assembly",
    "rafthttp.member.membership",
    "rafthttp.member.monitoring",
    "rafthttp.node",
    "rafthttp.raft.core",
    "rafthttp.raft.raft",
    "rafthttp.raft.storage.sqlite",
    "rafthttp.state.replica",
)


def test_the_first_use_of_the_django_cache_loads_no_member(tmp_path):
    with Terminal(tmp_path) as terminal:
        terminal.start("rafthttp member --listen 127.0.0.1:8101").wait_for("URL for your settings")
        command = [sys.executable, "-c", FIRST_USE, terminal.local("rafthttp://127.0.0.1:8101")]
        printed = Program.check_output(
            command, env=terminal.environment, text=True, timeout=2 * TIMEOUT_SECONDS
        )
    modules = printed.split()
    assert "rafthttp.client.sender" in modules
    assert [name for name in modules if name.startswith(OF_A_MEMBER)] == []
