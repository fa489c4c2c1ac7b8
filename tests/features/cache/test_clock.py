"""The time of the cache in a member in memory."""

import time

from rafthttp import Node


async def test_a_member_in_memory_follows_the_time_of_day_in_both_directions(monkeypatch):
    began_ns = time.time_ns()

    def travel(seconds):
        monkeypatch.setattr(time, "time_ns", lambda: began_ns + seconds * 10**9)

    async with Node() as node:
        for ttl in (3600, 60):
            travel(0)
            await node.cache.set(str(ttl), 1, ttl)
            assert await node.cache.ttl(str(ttl)) == ttl
            travel(2 * ttl)
            assert await node.cache.get_many(["3600", "60"], stale=True) == {}
