"""A thread that the system refuses does not keep its lock."""

import threading

import pytest

from harness.servers.typed_nodes import Empty
from rafthttp import Node


async def test_the_lock_is_free_after_a_thread_could_not_start(monkeypatch):
    start = threading.Thread.start

    def refuse(thread):
        if thread.name == "rafthttp lock report":
            raise RuntimeError("can't start new thread")
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", refuse)
    async with Node(Empty) as node:
        async with node.lock("report") as first:
            with pytest.raises(RuntimeError, match="can't start new thread"):
                await first.to_thread(int)
        async with node.lock("report", timeout=30) as second:
            assert second.fence > first.fence
            assert repr(second) == f"Lock('report', fence={second.fence})"
