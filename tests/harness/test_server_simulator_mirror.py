"""Simulated hosts read no old value while writes or the loader add keys amid pending entries."""

import asyncio
from contextlib import suppress

import pytest

from harness.server_simulator.local_reads import LocalReads, simulate_local_reads
from harness.server_simulator.work import CALL_ERRORS
from rafthttp.features.cache.local import loader, mirror

pytestmark = pytest.mark.slow


@pytest.mark.wide
@pytest.mark.parametrize("adder", ["write", "loader"])
def test_overlapping_writes_leave_no_old_value(monkeypatch, adder):
    write = LocalReads._write

    async def write_after(seconds, work, node):
        await asyncio.sleep(seconds)
        with suppress(*CALL_ERRORS):
            await write(work, node)

    async def write_several(work, node):
        await asyncio.gather(*(write_after(0.002 * step, work, node) for step in range(8)))

    monkeypatch.setattr(LocalReads, "_write", write_several)
    if adder == "loader":
        monkeypatch.setattr(mirror, "_WRITES_COST", 0)
        monkeypatch.setattr(loader, "_BURST_SECONDS", 0.001)
    seen = simulate_local_reads(0, "right", ("pause", "split", "restart", "snapshot"))
    assert seen["write"] > 100
    assert seen["hit beside a running member"] > 1000
