"""The cache on simulated whole servers with one wrong clock, and that each check can fail."""

from collections import Counter
from itertools import count

import pytest

from harness.invariants import InvariantError
from harness.runs.search import first_failure, run_until_seen
from harness.server_simulator.cache import CLOCKS, simulate_cache
from harness.server_simulator.cache_ledger import WRONG_CLOCK, Key, Leap, Read
from rafthttp.features.cache import feature, pools, state
from rafthttp.features.cache.namespace import Namespace
from rafthttp.features.cache.state import CacheState


@pytest.mark.wide
@pytest.mark.parametrize("clock", ["ahead", "behind", "jumping"])
def test_one_wrong_clock_breaks_no_promise_of_the_cache(clock):
    answers = [f"{kind} {found}" for kind in ("stale", "linearizable") for found in ("hit", "miss")]
    run_until_seen(lambda seed: simulate_cache(seed, clock), ["eviction", *answers], first=1)


@pytest.mark.wide
@pytest.mark.parametrize("clock", ["ahead", "behind"])
def test_a_clock_may_be_wrong_from_the_first_write_on(clock):
    assert simulate_cache(0, clock, ("restart of all",), is_new=True)["stale hit"]


@pytest.mark.wide
def test_keys_end_after_a_stop_of_all_members_although_a_clock_is_behind():
    for seed in range(5):
        assert simulate_cache(seed, "behind", ("restart of all",))["linearizable miss"]


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(2, 30))
@pytest.mark.parametrize("clock", CLOCKS)
def test_no_seed_breaks_a_promise_of_the_cache(clock, seed):
    assert simulate_cache(seed, clock, is_new=seed % 3 == 0)["stale hit"]


def trust_the_leaders_clock(patch):
    patch.setattr(state, "LEAP_NS", 10**20)


def evict_whatever_is_oldest(patch):
    oldest_of = Namespace.oldest_of

    def oldest(space, is_large):
        return oldest_of(space, is_large) if space.pool else next(iter(space.records))

    patch.setattr(Namespace, "oldest_of", oldest)


def give_each_prefix_its_own_limit(patch):
    patch.setattr(pools, "pool_of", lambda _: "")


def forget_the_index_of_a_write(patch):
    split_index = feature.split_index
    patch.setattr(feature, "split_index", lambda answer: (split_index(answer)[0], 0))


def remove_no_expired_key(patch):
    patch.setattr(CacheState, "_needs_trim", lambda *_: False)


def count_evictions_outside_the_state(patch):
    evict, numbers = Namespace.evict, count()

    def evict_and_count(space, *args):
        space.evictions += next(numbers)
        return evict(space, *args)

    patch.setattr(Namespace, "evict", evict_and_count)


@pytest.mark.wide
@pytest.mark.parametrize(
    ("plant", "clock", "rule"),
    [
        (trust_the_leaders_clock, "ahead", "early"),
        (evict_whatever_is_oldest, "right", "early"),
        (give_each_prefix_its_own_limit, "right", "pool"),
        (forget_the_index_of_a_write, "right", "own writes"),
        (remove_no_expired_key, "right", "removal"),
        (count_evictions_outside_the_state, "right", "states"),
    ],
)
def test_a_planted_bug_of_the_cache_is_found(monkeypatch, plant, clock, rule):
    plant(monkeypatch)
    assert first_failure(
        lambda seed: simulate_cache(seed, clock, ("snapshots",)), f"InvariantError: {rule}:"
    )


def read(process, at, answer, *, is_stale=False):
    return Read(process, is_stale, at, at, answer == "hit")


def check(reads):
    """The process `a` has written a key with a ttl of 10 s, from the time 0 to 1."""
    key = Key("key", 10, 0)
    key.on_written("a", 1)
    for one in reads:
        key.on_read(one, Counter())
    return key


@pytest.mark.parametrize(
    ("reads", "rule"),
    [
        ([read("a", 1, "miss", is_stale=True)], "own writes"),
        ([read("b", 7, "miss")], "early"),
        ([read("b", 2, "hit"), read("b", 3, "miss", is_stale=True)], "early"),
        ([read("b", 14, "hit")], "late"),
        ([read("a", 10, "miss"), read("b", 11, "hit")], "back"),
        ([read("a", 10, "miss"), read("a", 11, "hit", is_stale=True)], "back"),
        ([read("a", 10, "miss", is_stale=True), read("b", 11, "hit")], "log decides"),
    ],
)
def test_the_ledger_finds_a_wrong_answer(reads, rule):
    with pytest.raises(InvariantError, match=f"^{rule}:"):
        check(reads)


def test_the_ledger_lets_another_process_read_a_copy_that_is_behind():
    reads = [
        read("b", 2, "miss", is_stale=True),
        read("a", 10, "miss"),
        read("b", 20, "hit", is_stale=True),
    ]
    assert check(reads).misses == reads[1:2]


@pytest.mark.parametrize(
    "other_leap", [Leap(100, 30), Leap(200, 20)], ids=["before the write", "too short"]
)
def test_a_leap_excuses_only_earlier_keys_and_only_by_its_length(other_leap):
    key = Key("key", 30, 0, acknowledged=1, log_time_ns=100)
    seen = Counter()
    with pytest.raises(InvariantError, match=r"^early:"):
        key.on_read(read("b", 2, "miss"), seen, [other_leap])
    key.on_read(read("b", 2, "miss"), seen, [Leap(200, 30)])
    assert seen[WRONG_CLOCK] == 1
