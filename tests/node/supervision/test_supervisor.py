"""The warning of processes that outlive the command of `rafthttp member`."""

import asyncio
from types import SimpleNamespace

import pytest

from rafthttp.node.supervision.supervisor import _warn_of_orphans


@pytest.mark.parametrize(("looks", "is_warned"), [(2, False), (1000, True)])
async def test_a_helper_that_ends_just_after_the_command_is_no_orphan(looks, is_warned, caplog):
    ended = asyncio.get_running_loop().create_future()
    ended.set_result(0)
    sightings = iter([True] * looks)
    command = SimpleNamespace(ended=ended, has_process_group=lambda: next(sightings, False))
    await _warn_of_orphans(command)
    assert ("has ended before its processes" in caplog.text) == is_warned
