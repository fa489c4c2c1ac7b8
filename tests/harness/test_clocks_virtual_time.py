"""Virtual time hides no failed task."""

import asyncio

import pytest

from harness.clocks.virtual_time import in_virtual_time


def test_a_failed_task_in_a_reference_cycle_fails_a_test_in_virtual_time():
    async def fail():
        raise LookupError(asyncio.current_task())

    @in_virtual_time
    async def forget_a_task():
        await asyncio.wait([asyncio.create_task(fail())])

    with pytest.raises(AssertionError, match="LookupError"):
        forget_a_task()
