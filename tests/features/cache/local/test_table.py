"""The table in shared memory returns what was added last, or a miss, and only its member writes."""

import mmap
import os
import random
import sys
from contextlib import closing

import pytest

from harness.processes.program import Program
from harness.suite.sizes import some_quick
from rafthttp.features.cache.local import blocks
from rafthttp.features.cache.local import memory as sealing
from rafthttp.features.cache.local import table as tables
from rafthttp.features.cache.local.table import SharedTable, find, has_lease, name_of
from rafthttp.features.cache.records import NEVER, record_of
from rafthttp.raft.runtime.clock import boot_ns

on_linux = pytest.mark.skipif(sys.platform != "linux", reason="only Linux can seal a file")


def record(content, deadline_ns=NEVER):
    return record_of(b"b" + content, deadline_ns, 0)


@pytest.fixture
def table():
    with closing(SharedTable()) as made:
        made.publish(NEVER, 0)
        yield made


@pytest.fixture
def small_table(monkeypatch):
    """Return a table with 16 blocks of 2 KiB, in which a record over 256 bytes is large."""
    monkeypatch.setattr(tables, "_BLOCKS", 16)
    monkeypatch.setattr(tables, "_SWEEP_RECORDS_MAX", 2)
    monkeypatch.setattr(tables, "RECORD_BYTES_MAX", 2048)
    monkeypatch.setattr(blocks, "BLOCK_BYTES", 2048)
    monkeypatch.setattr(blocks, "_SMALL_BYTES_MAX", 256)
    with closing(SharedTable()) as made:
        made.publish(NEVER, 0)
        yield made


def present(table, namespace, keys):
    return [key for key in keys if find(table.memory, namespace, [key]) is not None]


def sweep(table):
    while table.sweep():
        pass


@pytest.mark.parametrize("seed", some_quick(range(10), every=10))
@pytest.mark.parametrize("lack", ["nothing", "room", "_BUCKETS", "_EPOCHS"])
def test_a_table_agrees_with_a_dict_and_misses_only_if_crowded(request, monkeypatch, lack, seed):
    table = request.getfixturevalue("table" if lack == "nothing" else "small_table")
    if lack.isupper():
        monkeypatch.setattr(tables, lack, 2)
    rng = random.Random(seed)
    spaces = ["", "1:", "a", "a1:a", "é", "\0"]
    keys = [*spaces, *"uvwxyz"]
    model = {space: {} for space in spaces}
    hits = 0
    for _ in range(4000):
        space, key, choice = rng.choice(spaces), rng.choice(keys), rng.random()
        if choice < 0.4:
            content = rng.randbytes(rng.randrange(rng.choice([300, 2000])))
            model[space][key] = record(content) if rng.random() < 0.9 else None
            is_read = rng.random() < 0.5
            table.add(space, key, model[space][key] or b"", is_read=is_read)
            assert not is_read or find(table.memory, space, [key]) == [model[space][key]]
        elif choice < 0.45:
            table.remove(space, [key])
            model[space].pop(key, None)
        elif choice < 0.451:
            table.clear()
            model = {space: {} for space in spaces}
        elif choice < 0.456:
            table.clear_namespace(space)
            model[space].clear()
        elif choice < 0.5:
            table.sweep()
        elif (found := find(table.memory, space, [key])) is not None:
            assert found == [model[space][key]]
            hits += 1
        elif lack == "nothing":
            assert key not in model[space]
    assert hits > 200
    for space in spaces:
        table.remove(space, keys)
    sweep(table)
    assert table.used_bytes == tables._RECORDS_AT


@pytest.mark.parametrize("namespace", ["sessions", "pages"])
@pytest.mark.parametrize(
    ("sizes", "count", "is_read"),
    [(range(2000), 20, True), (range(2000), 1000, False), (range(300, 2000), 1000, True)],
    ids=["rewritten", "many unread", "many large"],
)
def test_pages_drive_no_session_out(small_table, namespace, sizes, count, is_read):
    rng = random.Random(1)
    sessions = [str(number) for number in range(100)]
    for key in sessions:
        small_table.add("sessions", key, record(bytes(50)))
    for _ in range(1000):
        page = record(rng.randbytes(rng.choice(sizes)))
        small_table.add(namespace, f"page{rng.randrange(count)}", page, is_read=is_read)
    assert present(small_table, "sessions", sessions) == sessions


@pytest.mark.parametrize("cold_size", [50, 900, 1900])
@pytest.mark.parametrize("hot_size", [50, 150, 900, 1900])
def test_hot_keys_get_into_a_full_table_and_most_others_stay(small_table, cold_size, hot_size):
    cold = [str(number) for number in range(300)]
    for key in cold:
        small_table.add("n", key, record(bytes(cold_size)), is_read=True)
    count_before = len(present(small_table, "n", cold))
    for key in "abc":
        small_table.add("n", key, record(bytes(hot_size)), is_read=True)
    assert present(small_table, "n", "abc") == list("abc")
    assert count_before * 3 / 4 < len(present(small_table, "n", cold)) < count_before


@pytest.mark.parametrize(("cold_size", "hot_size"), [(200, 50), (50, 200)])
def test_sessions_win_room_from_cold_keys_while_pages_keep_missing(
    small_table, cold_size, hot_size
):
    for number in range(300):
        small_table.add("cold", str(number), record(bytes(cold_size)))
    sessions = [str(number) for number in range(30)]
    for number, key in enumerate(sessions * 2):
        for page in "abcd":
            small_table.add("pages", f"{page}{number}", record(bytes(1900)), is_read=True)
        small_table.add("sessions", key, record(bytes(hot_size)), is_read=True)
    assert present(small_table, "sessions", sessions) == sessions


class Interrupted(bytearray):
    """Memory whose member acts after a reader has found a record, and before it copies it."""

    def __getitem__(self, place):
        if place.start:
            self[:] = self.act()
        return bytes(super().__getitem__(place))


@pytest.mark.parametrize("next_key", ["k", "j"])
def test_a_record_whose_room_is_reused_during_the_read_is_a_miss(table, next_key):
    def reuse():
        table.remove("n", ["k"])
        table.add("n", next_key, record(b"new"))
        return table.memory[: table.used_bytes]

    table.add("n", "k", record(b"old"))
    memory = Interrupted(table.memory[: table.used_bytes])
    memory.act = reuse
    place = memory.rindex(b"old")
    assert find(memory, "n", ["k"]) is None
    assert memory.rindex(b"new") == place


def test_it_is_read_only_during_the_lease_and_beyond_the_horizon(table):
    table.add("n", "k", stored := record(b"v", 100))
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
    table.add("n", "k", record(bytes(tables.RECORD_BYTES_MAX)))
    assert find(table.memory, "n", ["k"]) is None


def test_several_keys_are_never_of_different_moments(table):
    for key in "ab":
        table.add("n", key, record(b"old"))

    def keys():
        yield "a"
        for key in "ab":
            table.remove("n", [key])
        table.add("n", "b", record(b"new"))
        yield "b"

    assert find(table.memory, "n", keys()) is None


def used_places(table):
    """Return the places of the head, an epoch, the only bucket, and the first records."""
    epoch_at = tables._EPOCHS_AT + tables._epoch_offset("n")
    return [
        *range(tables._EPOCHS_AT),
        *range(epoch_at, epoch_at + 4),
        *range(tables._TAGS_AT, tables._TAGS_AT + 32),
        *range(tables._LOCATIONS_AT, tables._LOCATIONS_AT + 96),
        *range(tables._RECORDS_AT, table.used_bytes),
    ]


def test_each_damaged_bit_is_a_miss_or_harmless(table, monkeypatch):
    monkeypatch.setattr(tables, "_BUCKETS", 1)
    table.add("n", "k", record(b"old"))
    table.add("n", "j", record(b"two"))
    table.add("n", "k", stored := record(b"new"))
    memory = bytearray(table.memory[: table.used_bytes])  # a damaged size copies less of it
    results = []
    for at in used_places(table):
        for bit in range(8):
            memory[at] ^= 1 << bit
            results.append(find(memory, "n", ["k"]))
            memory[at] ^= 1 << bit
    assert results.count(None) == 8 * (40 + 4 + 16 + 8 + len(name_of("n", "k") + stored))
    assert all(one in (None, [stored]) for one in results)


@pytest.mark.parametrize("begins_anew", [False, True])
def test_a_processor_may_show_the_writes_of_a_change_in_any_order(table, monkeypatch, begins_anew):
    monkeypatch.setattr(tables, "_BUCKETS", 1)
    table.add("n", "k", old := record(b"old value"))
    table.add("n", "j", record(b"any other"))
    before = table.memory[: table.used_bytes + 100]
    if begins_anew:
        table.clear()
    table.add("n", "k", new := record(b"NEW VALUE"))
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
    table.add("n", "k", stored := record(b"v"))
    with mmap.mmap(file, 0, access=mmap.ACCESS_READ) as memory:
        assert find(memory, "n", ["k"]) == [stored]
    with pytest.raises(PermissionError):
        mmap.mmap(file, 0)
    with pytest.raises(PermissionError):
        os.write(file, b"x")
    with pytest.raises(PermissionError):
        os.ftruncate(file, 0)
    assert os.fstat(file).st_mode & 0o777 == 0o400
    open_files = Program.check_output(["ls", "-l", "/proc/self/fd"], close_fds=False)
    assert b"rafthttp-cache" not in open_files


FORK = """
import os
from rafthttp.features.cache.local.table import SharedTable
table = SharedTable()
if child := os.fork():
    os.waitpid(child, 0)
files = [os.path.realpath(f"/proc/self/fd/{one}") for one in os.listdir("/proc/self/fd")]
print("rafthttp-cache" in f"{open('/proc/self/maps').read()} {files}")
"""


@pytest.mark.wide
@on_linux
def test_a_forked_child_of_the_member_has_no_table():
    assert Program.check_output([sys.executable, "-c", FORK]).split() == [b"False", b"True"]


def test_without_sealed_files_it_serves_only_its_own_process(monkeypatch):
    monkeypatch.setattr(sealing, "_NO_RESIZING_AND_NO_FUTURE_WRITE", 1 << 30)
    with closing(SharedTable()) as table:
        table.publish(NEVER, 0)
        table.add("n", "k", b"")
        assert (table.descriptor, find(table.memory, "n", ["k"])) == (None, [None])
    assert not has_lease(table.memory)


@pytest.mark.parametrize("seed", range(3))
def test_a_wipe_leaves_no_byte_of_a_removed_key_or_value(small_table, seed):
    table = small_table
    choose = random.Random(seed)
    for number in range(200):  # more than fits, so records also leave by eviction
        key = f"secret{choose.randrange(60)}"
        table.add("n", key, record(b"secret" * choose.choice([1, 20, 200])), is_read=True)
        if number % 50 == 49:
            choose.choice([table.clear, lambda: table.clear_namespace("n")])()
        table.remove("n", [f"secret{choose.randrange(60)}"])
    records = slice(tables._RECORDS_AT, tables._RECORDS_AT + 16 * 2048)
    assert b"secret" in table.memory[records]
    table.wipe()
    assert not any(table.memory[records])
    table.add("n", "k", record(b"new"))
    assert find(table.memory, "n", ["k"]) == [record(b"new")]


@on_linux
def test_a_reader_that_keeps_a_closed_table_has_no_value_in_it():
    with closing(SharedTable()) as table:
        table.add("n", "k", record(b"secret"))
        kept = mmap.mmap(table.descriptor, tables.SIZE_BYTES, access=mmap.ACCESS_READ)
        records = slice(tables._RECORDS_AT, tables._RECORDS_AT + blocks.BLOCK_BYTES)
        assert b"secret" in kept[records]
    with kept:
        assert b"secret" not in kept[records]
