"""A member without an application freezes its state, so no collection could free that state."""

import gc

import pytest

from rafthttp import Node

STATE_PACKAGES = ("rafthttp.features.", "rafthttp.state.sessions.")


@pytest.mark.slow
async def test_a_replaced_state_leaves_no_cycles(tmp_path):
    async def restore():
        meta = await node.raft.snapshot()
        with node.raft._driver.snapshots.store.open(meta.id)[1] as source:
            await node.raft.restore(meta, source)

    async with Node(data_dir=tmp_path) as node:
        await node.cache.set("key", b"value", ttl=100)
        await node.enqueue("bills", 1)
        await node.publish("news", 1)
        async with node.lock("door"):
            pass
        gc.collect()
        gc.set_debug(gc.DEBUG_SAVEALL)
        try:
            await restore()  # replaces a state that commands have made
            await node.cache.incr("visits")
            await restore()  # replaces a restored state
            gc.collect()
            classes = set(map(type, gc.garbage))
        finally:
            gc.set_debug(0)
            gc.garbage.clear()
    assert [kind for kind in classes if kind.__module__.startswith(STATE_PACKAGES)] == []
