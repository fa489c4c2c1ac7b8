"""The command `celery` knows `rafthttp://`, and loads the adapter only for such a URL."""

import sys

import pytest

from harness.processes.program import Program
from harness.waiting import TIMEOUT_SECONDS


@pytest.mark.wide
def test_the_command_finds_the_transport_and_other_brokers_load_no_adapter():
    program = """
import sys
import celery.bin.celery
from kombu import Connection
assert Connection("memory://").transport.driver_type == "memory"
assert "rafthttp.contrib.celery" not in sys.modules
assert Connection("rafthttp://127.0.0.1:1").transport.driver_type == "rafthttp"
"""
    Program.run([sys.executable, "-c", program], check=True, timeout=TIMEOUT_SECONDS)
