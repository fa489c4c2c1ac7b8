"""A remembered value stands in for no other, and all of them share one bound."""

import gc
import os
import random
import sys
import threading
import tracemalloc
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from harness.suite.sizes import some_quick
from rafthttp.contrib import signing
from rafthttp.contrib.signing import Signer, UntrustedValueError, decode
from rafthttp.features.cache import remembered
from rafthttp.features.cache.arguments import decode_value, encode_value
from rafthttp.features.cache.local import table as tables
from rafthttp.features.cache.local.reader import TableReader
from rafthttp.features.cache.local.table import SharedTable, find
from rafthttp.features.cache.records import KEY_LENGTH_MAX, NAME_LENGTH_MAX, NEVER, record_of
from rafthttp.features.cache.remembered import LARGE_BYTES, SIZE_BYTES_MAX, RememberedValues

BOUND = 1 << 20
PAGE = bytes(LARGE_BYTES)


@pytest.fixture(autouse=True)
def values(monkeypatch):
    """Give the process room for 23 pages."""
    assert signing.REMEMBERED is tables.REMEMBERED
    small = RememberedValues(BOUND)
    for module in (signing, tables):
        monkeypatch.setattr(module, "REMEMBERED", small)
    return small


def open_table():
    table = SharedTable()
    table.publish(NEVER, 0)
    return table


def read(values, name):
    """Return whether a value was remembered, and offer it if not."""
    if values.get(name, 1) is None:
        values.offer(name, 1, bytes(LARGE_BYTES))
        return False
    return True


def test_the_manual_states_the_bound():
    page = Path(__file__).parents[3] / "docs/processes/your-process.md"
    assert f"at most {SIZE_BYTES_MAX >> 20} MiB" in page.read_text()


def test_a_value_is_kept_at_its_second_check(values):
    assert [read(values, "a") for _ in range(4)] == [False, False, True, True]


def test_a_part_of_too_many_hot_values_stays_until_others_are_hot(values):
    for names in (range(100), range(100, 200)):
        hits = [sum(read(values, name) for name in names) for _ in range(5)]
        assert hits == [0, 0, 23, 23, 23]


def test_values_that_are_read_once_displace_none(values):
    for name in ["hot", "hot", *range(3000)]:
        read(values, name)
    assert read(values, "hot")


def test_a_value_beyond_the_bound_is_not_kept(values):
    for _ in range(3):
        values.offer("a", 1, bytes(BOUND))
    assert values.get("a", 1) is None


@pytest.mark.slow
def test_the_bound_covers_the_longest_names_and_the_notes_of_first_checks(values):
    tracemalloc.start()
    try:
        for number in range(2500):
            name = f"{number:🙂>{NAME_LENGTH_MAX}}", f"{number:🙂>{KEY_LENGTH_MAX}}"
            identity = os.urandom(50), os.urandom(32)
            for _ in range(1 if number % 50 else 2):
                values.offer(name, identity, bytes(LARGE_BYTES))
        before, _ = tracemalloc.get_traced_memory()
        values._begin()
        after, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert BOUND / 2 < before - after <= BOUND


@pytest.mark.slow
def test_threads_get_only_the_values_of_their_identities_and_keep_the_count(values):
    def work(seed):
        rng = random.Random(seed)
        for _ in range(3000):
            name = rng.randrange(40)
            version = int(rng.random() < 0.1)
            value = bytes([name, version]) + PAGE
            if (found := values.get(name, version)) is None:
                values.offer(name, version, value)
            else:
                assert found == value

    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    try:
        with ThreadPoolExecutor(4) as threads:
            list(threads.map(work, range(4)))
    finally:
        sys.setswitchinterval(interval)
    entry_bytes = 2 + LARGE_BYTES + remembered._ENTRY_BYTES
    assert 0 < values._size_bytes == len(values._entries) * entry_bytes <= BOUND


def test_a_forked_child_waits_for_no_thread_of_its_parent(values, monkeypatch):
    holder = threading.Thread(target=values._mutex.acquire)
    holder.start()
    holder.join()
    inherited = values._mutex
    child = remembered.generation() + 1
    monkeypatch.setattr(remembered, "generation", lambda: child)
    assert [read(values, "a") for _ in range(3)] == [False, False, True]
    assert values._mutex is not inherited


@pytest.mark.parametrize("signed_with", [b"present", b"earlier"])
def test_a_hot_value_needs_no_hmac_and_each_caller_gets_its_own_object(monkeypatch, signed_with):
    stored = Signer(lambda: signed_with).encode("n", "a", [bytearray(PAGE)])
    signer = Signer(lambda: b"present", lambda: [b"earlier"])
    for _ in range(2):
        signer.verify("n", "a", stored)
    monkeypatch.delattr(signing, "_sign")
    for _ in range(2):
        verified = signer.verify("n", "a", stored)
        assert verified.readonly
        page = decode(verified)
        assert page == [PAGE]
        page[0][0] = 1
        page.append("changed")


def test_a_remembered_value_vouches_for_no_other_value_key_or_secret():
    signer = Signer(lambda: b"ours")
    stored = signer.encode("n", "a", PAGE)
    for _ in range(3):
        signer.verify("n", "a", stored)
    altered = stored[:100] + b"y" + stored[101:]
    for arguments in ("n", "a", altered), ("n", "b", stored), ("other", "a", stored):
        with pytest.raises(UntrustedValueError):
            signer.verify(*arguments)
    with pytest.raises(UntrustedValueError):
        Signer(lambda: b"theirs").verify("n", "a", stored)


async def test_a_reader_copies_a_hot_record_no_more_and_keeps_no_table_alive():
    reader = TableReader()
    with closing(open_table()) as table:
        reader.memory = table.memory
        table.add("n", "a", record_of(PAGE, NEVER, 0))
        records = [reader.find("n", ["a"])[0] for _ in range(3)]
        assert records[1] is records[2]
    assert reader.find("n", ["a"]) is None
    memory = weakref.ref(table.memory)
    del table, reader
    gc.collect()
    assert memory() is None


def test_equal_checksums_let_no_record_stand_in_for_another(monkeypatch):
    """Each new record lies where the last one lay. A new member also begins its serials anew."""
    crc32 = tables.crc32
    monkeypatch.setattr(tables, "crc32", lambda data, *seed: crc32(data[:64], *seed))
    with ExitStack() as stack:
        for member in range(2):
            table = stack.enter_context(closing(open_table()))
            for version in range(1 + member):
                record = record_of(PAGE + bytes([member, version]), NEVER, 0)
                table.add("n", "a", record)
                for _ in range(3):
                    assert find(table.memory, "n", ["a"], remembers=True) == [record]


@pytest.mark.parametrize("seed", some_quick(range(5), every=5))
def test_reads_return_what_a_process_without_a_memory_would(values, monkeypatch, seed):
    rng = random.Random(seed)
    keys = [(space, key) for space in "mn" for key in "abc"]
    secrets = [b"0"]
    signer = Signer(lambda: secrets[-1], lambda: secrets[-2:-1])
    model = {}
    """The page, its stored form, the secret that has signed it, and its deadline."""
    now = 0
    table = open_table()
    answers = []
    get = values.get
    monkeypatch.setattr(values, "get", lambda *given: answers.append(get(*given)) or answers[-1])

    def store(place, page, stored, secret):
        model[place] = page, stored, secret, now + rng.randint(1, 5)
        table.add(*place, record_of(encode_value(stored), model[place][-1], 0))

    for step in range(1500):
        place = space, key = rng.choice(keys)
        action = rng.randrange(100)
        if action < 8:
            page = bytes([rng.randrange(3)]) * rng.choice([10, LARGE_BYTES, 5 * LARGE_BYTES])
            store(place, page, signer.encode(space, key, page), secrets[-1])
        elif action == 8:  # as `incr` leaves it
            store(place, step, step, secrets[-1])
        elif action < 12 and place in model:  # touch
            store(place, *model[place][:3])
        elif action == 12 and place in model and isinstance(model[place][1], bytes):
            store(place, None, model[place][1][:-2] + b"forged", None)
        elif action == 13:
            model.pop(place, None)
            table.remove(space, [key])
        elif action == 14:
            model = {other: item for other, item in model.items() if other[0] != space}
            table.clear_namespace(space)
        elif action == 15:
            now += 1
            table.raise_horizon(now)
        elif action == 16:
            secrets.append(b"%d" % step)
        elif action == 17 and rng.random() < 0.3:  # the member restarts
            table.close()
            table = open_table()
            table.raise_horizon(now)
            model = {}
        else:
            found = find(table.memory, space, [key], remembers=True)
            page, stored, secret, deadline = model.get(place, (None, None, None, 0))
            if deadline <= now:
                assert found is None
                continue
            assert found == [record_of(encode_value(stored), deadline, 0)]
            if isinstance(stored, int) or secret in secrets[-2:]:
                assert decode(signer.verify(space, key, decode_value(found[0]))) == page
            else:
                with pytest.raises(UntrustedValueError):
                    signer.verify(space, key, decode_value(found[0]))
    table.close()
    assert sum(answer is not None for answer in answers) > 100
