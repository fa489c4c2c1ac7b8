"""An error in the table ends local reads, and changes neither the state nor an answer."""

import asyncio

import pytest

from harness.servers.typed_nodes import Empty
from harness.waiting import until
from rafthttp import Node
from rafthttp.features.cache.feature import CacheFeature
from rafthttp.features.cache.local.table import SharedTable, find, has_lease
from rafthttp.features.cache.operations import Fetch


@pytest.mark.parametrize("place", ["eviction", "write", "miss", "load"])
async def test_a_member_goes_on_without_a_table_that_has_failed(
    place, tmp_path, monkeypatch, caplog
):
    def fail(*_arguments, **_options):
        raise KeyError("planted")

    def fail_at_eviction(_table, _namespace, keys):
        if "old" in keys:
            fail()

    async with Node(Empty, data_dir=tmp_path) as node:
        cache = node.cache.namespace("n", local_reads=True, size_max=500)
        await cache.set_many({"old": 1, "young": 2})
        feature = node.process.running.features[CacheFeature]
        while find(feature.reader.memory, "n", ["old"]) is None:
            await cache.get("old")
            await asyncio.sleep(0.005)

        if place == "eviction":
            monkeypatch.setattr(SharedTable, "remove", fail_at_eviction)
        elif place == "load":
            monkeypatch.setattr(SharedTable, "sweep", fail)
            feature.holder._keeper.forget()
        else:
            monkeypatch.setattr(SharedTable, "add", fail)
        if place == "miss":
            feature.holder.fill(Fetch("n", ["missing"]), Fetch("n", ["young"]))
        await cache.set("new", 3)

        await until(lambda: "table has failed" in str(feature.member_status()["reason"]))
        assert caplog.text.count("KeyError: 'planted'") == 1
        assert not has_lease(feature.reader.memory)
        assert feature.holder._open_table() is None
        assert await cache.get_many(["old", "young", "new"]) == {"young": 2, "new": 3}
