"""Which keys a process reports of its local reads."""

from contextlib import closing

import pytest

from rafthttp.features.cache.local.reader import TableReader
from rafthttp.features.cache.local.table import SharedTable
from rafthttp.features.cache.records import NEVER, record_of


@pytest.fixture
def memory(monkeypatch):
    monkeypatch.setattr("rafthttp.features.cache.local.reader.SAMPLE_KEYS_MAX", 3)
    with closing(SharedTable()) as table:
        table.publish(NEVER, 0)
        table.add("n", "missing", b"")
        for key in "abcdefgh":
            table.add("n", key, record_of(b"v", NEVER, 0))
            table.add("other", key, record_of(b"v", NEVER, 0))
        yield table.memory


async def test_hot_keys_missing_keys_and_other_namespaces_leave_room(memory):
    reader = TableReader()
    reader.memory = memory
    reader.find("other", list("abcdefgh"))
    for key in ["a"] * 50 + ["missing", "unknown", "b"]:
        reader.find("n", [key])
    reader.peek("n", ["c"])
    assert sorted(reader.take_report().read_keys["n"]) == ["a", "b", "c"]
    assert reader.take_report().read_keys == {}


async def test_each_key_of_a_long_loop_gets_its_turn(memory):
    reader = TableReader()
    reader.memory = memory
    reported = []
    for _ in range(20):
        reader.find("n", list("abcdefgh"))
        reported += reader.take_report().read_keys["n"]
    assert len(reported) == 20 * 3
    assert set(reported) == set("abcdefgh")
