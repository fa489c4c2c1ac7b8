"""A file that a worker's thread opens is closed if nobody waits for it any more."""

import asyncio
import io
import threading

import pytest

from harness.waiting import TIMEOUT_SECONDS
from rafthttp.raft.runtime.worker import Worker


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_only_a_cancelled_open_closes_the_file(is_cancelled):
    worker, file, may_end = Worker("test"), io.BytesIO(), threading.Event()
    opening = asyncio.create_task(worker.open(lambda: (may_end.wait(TIMEOUT_SECONDS), file)))
    await asyncio.sleep(0)
    if is_cancelled:
        opening.cancel()
    may_end.set()
    await asyncio.wait([opening])
    worker.finish()
    await worker.ended
    assert file.closed == is_cancelled
