"""Neither way to check a duration hides a fault."""

import asyncio
import subprocess
import sys

import pytest

from harness import idleness
from harness.virtual_time import in_virtual_time


def test_a_process_that_spins_fails_the_wait(monkeypatch):
    monkeypatch.setattr(idleness, "_PROCESSOR_SECONDS_MAX", 0.05)
    with subprocess.Popen([sys.executable, "-c", "while True: pass"]) as process:
        try:
            with pytest.raises(AssertionError, match="spins"):
                idleness.idle_seconds_until_exit(process)
        finally:
            process.kill()


def test_a_failed_task_in_a_reference_cycle_fails_a_test_in_virtual_time():
    async def fail():
        raise LookupError(asyncio.current_task())

    @in_virtual_time
    async def forget_a_task():
        await asyncio.wait([asyncio.create_task(fail())])

    with pytest.raises(AssertionError, match="LookupError"):
        forget_a_task()
