"""The table in shared memory returns what was added last, or a miss, and only its member writes."""

import mmap
import os
import random
import subprocess
import sys
from contextlib import closing

import pytest

from harness.sizes import some_quick
from rafthttp.features.cache.local import memory as sealing
from rafthttp.features.cache.local import table as tables
from rafthttp.features.cache.local.table import Table, find, has_lease, name_of
from rafthttp.features.cache.records import NEVER, record_of
from rafthttp.raft.runtime.clock import boot_ns

on_linux = pytest.mark.skipif(sys.platform != "linux", reason="only Linux can seal a file")


def record(content, deadline_ns=NEVER):
    return record_of(b"b" + content, deadline_ns, 0)


@pytest.fixture
def table():
    with closing(Table()) as made:
        made.publish(NEVER, 0)
        yield made


@pytest.mark.parametrize("seed", some_quick(range(5), every=5))
def test_a_crowded_table_returns_the_last_record_or_a_miss(table, monkeypatch, seed):
    monkeypatch.setattr(tables, "_BUCKETS", 4)
    monkeypatch.setattr(tables, "SIZE_BYTES", table.used_bytes + 3000)
    rng, model, hits = random.Random(seed), {}, 0
    texts = ["", "1:", "a", "a1:a", "é", "\0"]
    for _ in range(3000):
        space, key, choice = rng.choice(texts), rng.choice(texts), rng.random()
        if choice < 0.3:
            model[space, key] = rng.choice([None, record(rng.randbytes(rng.randrange(50)))])
            table.add(name_of(space, key), model[space, key] or b"")
            assert find(table.memory, space, [key]) == [model[space, key]]
        elif choice < 0.4:
            table.remove(name_of(space, key))
            model.pop((space, key), None)
        elif choice < 0.402:
            table.clear()
            model.clear()
        elif (found := find(table.memory, space, [key])) is not None:
            assert found == [model[space, key]]
            hits += 1
        assert table.used_bytes <= tables.SIZE_BYTES
    assert hits > 300


def test_it_is_read_only_during_the_lease_and_beyond_the_horizon(table):
    table.add(name_of("n", "k"), stored := record(b"v", 100))
    table.raise_horizon(99)
    assert find(table.memory, "n", ["k"]) == [stored]
    table.raise_horizon(100)
    table.raise_horizon(5)
    assert find(table.memory, "n", ["k"]) is None
    assert has_lease(table.memory)
    table.publish(boot_ns(), 0)
    assert find(table.memory, "n", ["k"]) is None
    assert not has_lease(tables.NO_TABLE)


def test_a_large_record_is_left_out(table):
    table.add(name_of("n", "k"), record(bytes(tables.RECORD_BYTES_MAX)))
    assert find(table.memory, "n", ["k"]) is None


def test_several_keys_are_never_of_different_moments(table):
    for key in "ab":
        table.add(name_of("n", key), record(b"old"))

    def keys():
        yield "a"
        for key in "ab":
            table.remove(name_of("n", key))
        table.add(name_of("n", "b"), record(b"new"))
        yield "b"

    assert find(table.memory, "n", keys()) is None


def used_places(table):
    """Return the places of the head, of the only bucket, and of the first records."""
    return [*range(128), *range(tables._RECORDS_AT, table.used_bytes)]


def test_each_damaged_bit_is_a_miss_or_harmless(table, monkeypatch):
    monkeypatch.setattr(tables, "_BUCKETS", 1)
    table.add(name_of("n", "k"), record(b"old"))
    table.add(name_of("n", "j"), record(b"two"))
    table.add(name_of("n", "k"), stored := record(b"new"))
    results = []
    for at in used_places(table):
        for bit in range(8):
            table.memory[at] ^= 1 << bit
            results.append(find(table.memory, "n", ["k"]))
            table.memory[at] ^= 1 << bit
    assert results.count(None) == 8 * (28 + 16 + len(name_of("n", "k") + stored))
    assert all(one in (None, [stored]) for one in results)


@pytest.mark.parametrize("begins_anew", [False, True])
def test_a_processor_may_show_the_writes_of_a_change_in_any_order(table, monkeypatch, begins_anew):
    monkeypatch.setattr(tables, "_BUCKETS", 1)
    table.add(name_of("n", "k"), old := record(b"old value"))
    table.add(name_of("n", "j"), record(b"any other"))
    before = table.memory[: table.used_bytes + 100]
    if begins_anew:
        table.clear()
    table.add(name_of("n", "k"), new := record(b"NEW VALUE"))
    changed = {at: table.memory[at] for at in used_places(table) if table.memory[at] != before[at]}
    rng, seen = random.Random(1), set()
    for _ in range(3000):
        share = rng.random()
        for at, byte in changed.items():
            table.memory[at] = byte if rng.random() < share else before[at]
        seen.update(find(table.memory, "n", ["k"]) or ["miss"])
    assert seen == {old, new, "miss"}


@on_linux
def test_a_process_with_the_descriptor_can_only_read(table):
    file = table.descriptor
    table.add(name_of("n", "k"), stored := record(b"v"))
    with mmap.mmap(file, 0, access=mmap.ACCESS_READ) as memory:
        assert find(memory, "n", ["k"]) == [stored]
    with pytest.raises(PermissionError):
        mmap.mmap(file, 0)
    with pytest.raises(PermissionError):
        os.write(file, b"x")
    with pytest.raises(PermissionError):
        os.ftruncate(file, 0)
    assert os.fstat(file).st_mode & 0o777 == 0o400
    open_files = subprocess.check_output(["ls", "-l", "/proc/self/fd"], close_fds=False)
    assert b"rafthttp-cache" not in open_files


FORK = """
import os
from rafthttp.features.cache.local.table import Table
table = Table()
if child := os.fork():
    os.waitpid(child, 0)
files = [os.path.realpath(f"/proc/self/fd/{one}") for one in os.listdir("/proc/self/fd")]
print("rafthttp-cache" in f"{open('/proc/self/maps').read()} {files}")
"""


@pytest.mark.slow
@on_linux
def test_a_forked_child_of_the_member_has_no_table():
    assert subprocess.check_output([sys.executable, "-c", FORK]).split() == [b"False", b"True"]


def test_without_sealed_files_it_serves_only_its_own_process(monkeypatch):
    monkeypatch.setattr(sealing, "_NO_RESIZING_AND_NO_FUTURE_WRITE", 1 << 30)
    with closing(Table()) as table:
        table.publish(NEVER, 0)
        table.add(name_of("n", "k"), b"")
        assert (table.descriptor, find(table.memory, "n", ["k"])) == (None, [None])
    assert not has_lease(table.memory)
