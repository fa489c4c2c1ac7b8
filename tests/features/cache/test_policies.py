"""What a full namespace evicts: by age, by size, or oldest first, and how reads count."""

import random

import pytest

from harness.cache.copies import Copies, contents
from harness.cache.model import CacheModel, outcome_of
from harness.stored_states import cache as invariants
from rafthttp.features.cache import operations
from rafthttp.features.cache.policies import AGE, FIFO, SIZE, policy_of
from rafthttp.features.cache.records import BY_AGE_SINCE, BY_SIZE_SINCE
from rafthttp.features.cache.state import CacheState
from rafthttp.features.cluster_state import ClusterState

NAMES = {
    FIFO: """celery/results celery/sessions/results django/tasks django/mail@shop/tasks
        sessions/tasks""",
    SIZE: """django/sessions django/counters django:v1/sessions@shop a/b@c/counters sessions
        sessions@shop flask_session limits limits@shop sessions/shop userSessions SESSIONS
        limits/api""",
    AGE: """default cachelib@sessions django/pages sessions/other django:limits/pages@tasks results
        search/results tasks possessions""",
}


def numbered(count, prefix=""):
    return [f"{prefix}{number:03}" for number in range(count)]


def keys_in(copies, name):
    return list(copies.state.namespaces[name].records)


@pytest.mark.parametrize("policy", NAMES)
def test_the_name_decides_the_policy(policy):
    assert [name for name in NAMES[policy].split() if policy_of(name) != policy] == []


@pytest.mark.parametrize(("name", "kept"), [("pages", ["small"]), ("sessions", ["small", "idle"])])
def test_a_flood_displaces_an_idle_large_key_unless_it_is_a_session(name, kept):
    cache = Copies().cache.namespace(name, size_max=50_000)
    cache.set_many({"small": bytes(512), "idle": bytes(513)})
    for key in numbered(15):
        cache.set(key, bytes(9000))
    assert list(cache.get_many(["small", "idle"])) == kept


def test_rate_limits_are_evicted_by_size_in_a_namespace_of_any_name():
    copies = Copies()
    hit = operations.Hit("shop", 0, "key", 1, 5, 10**9, True)
    copies._call(CacheState.change_cache, 0, operations.encode(hit))
    assert copies.state.namespaces["shop"].policy == SIZE


@pytest.mark.parametrize("name", ["celery/results", "django:shop/tasks"])
def test_results_leave_oldest_first_whatever_their_size_and_their_reads(name):
    copies = Copies()
    results = copies.cache.namespace(name, size_max=100 * 203)
    keys = numbered(100)
    results.set_many(dict.fromkeys(keys, b""))
    assert copies.state.older_keys(name, keys) == []
    copies.mark_reads({name: keys[:5]})
    results.set("big", bytes(59 * 203))
    results.set("new", bytes(9 * 203))
    assert keys_in(copies, name) == [*keys[70:], "big", "new"]
    assert list(copies.state.namespaces[name].stored_ns) == keys_in(copies, name)


@pytest.mark.parametrize("size", [0, 300, 2000])
def test_only_old_keys_of_a_nearly_full_namespace_are_worth_a_report(size):
    copies = Copies()
    cache = copies.cache.namespace("a", size_max=100 * (203 + size))
    keys = numbered(100)
    cache.set_many(dict.fromkeys(keys[:85], bytes(size)))
    assert copies.state.older_keys("a", keys) == []
    cache.set_many(dict.fromkeys(keys[85:], bytes(size)))
    older = copies.state.older_keys("a", [*keys, "missing"])
    assert set(keys[:50]) <= set(older) <= set(keys[: 50 if size else 80])
    assert contents(copies.members[0]) == contents(copies.members[1])
    copies.mark_reads({"a": keys})
    assert copies.state.older_keys("a", keys) == []  # so reads alone come to rest


def test_a_namespace_without_room_for_another_of_its_values_is_nearly_full():
    copies = Copies()
    for key, is_full in (("a", False), ("b", False), ("c", True)):
        copies.cache.namespace("a", size_max=40_000).set(key, bytes(10_000))
        assert copies.state.counts_reads("a") == is_full


@pytest.mark.parametrize("size", [0, 300, 2000])
def test_a_reported_read_changes_only_the_order_of_eviction(size):
    copies = Copies()
    state = copies.state
    cache = copies.cache.namespace("sessions", size_max=3 * (201 + size))
    cache.set_many(dict.fromkeys("abc", bytes(size)), 60)
    space = state.namespaces["sessions"]
    before = dict(space.records), repr(space.deadlines), state.clock_ns, state.cache_index
    copies.seconds = 1
    copies.mark_reads({"missing": ["a"], "sessions": ["a", "missing", "a"]})
    assert (space.records, repr(space.deadlines), state.clock_ns, state.cache_index) == before
    assert list(state.namespaces) == ["sessions"]
    cache.set("d", bytes(size))
    assert keys_in(copies, "sessions") == ["c", "a", "d"]


@pytest.mark.slow
@pytest.mark.parametrize("version", [BY_SIZE_SINCE - 1, BY_AGE_SINCE - 1])
def test_the_upgrade_keeps_all_keys_in_their_order_and_they_age_out(monkeypatch, version):
    names = ("pages", "django:1/pages", "celery/results", "django:1/tasks")
    dead = {key: bytes(600 << int(key) % 4) for key in numbered(40)}
    with monkeypatch.context() as earlier:
        earlier.setattr(ClusterState, "version", version)
        copies = Copies()
        for name in names:
            copies.cache.namespace(name, size_max=100_000).set_many(dead)
            assert not copies.state.counts_reads(name)
    copies.upgrade()
    if version < BY_SIZE_SINCE:  # this is the history that the function's docstring describes
        monkeypatch.setattr(invariants, "_check_young_keys", lambda *_: None)
    assert copies.state.older_keys("pages", ["000"]) == ["000"]
    live = numbered(8, "live")
    for name in names:
        assert keys_in(copies, name) == list(dead)
        assert copies.state.namespaces[name].size_bytes == 98_120
        copies.mark_reads({name: ["003"]})
        for key in live:
            copies.cache.namespace(name).set(key, bytes(9000))
        assert keys_in(copies, name)[-8:] == live
        assert ("003" in keys_in(copies, name)) == name.endswith("pages")
    assert "tasks" not in copies.state.pool_bytes


@pytest.mark.wide
@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize(
    ("name", "holds"),
    [
        ("a", "values"),
        ("django:1/pages", "values"),
        ("sessions", "sessions"),
        ("counters", "counters"),
        ("a/tasks", "results"),
    ],
)
def test_copies_from_the_log_and_from_snapshots_evict_what_the_model_does(name, holds, seed):
    rng = random.Random(seed)
    copies = Copies()
    cache = copies.cache.namespace(name, size_max=40_000)
    model = CacheModel(40_000, holds)
    sizes = (0, 128, 129, 512, 513, 1500, 3000, 9000)
    keys = numbered(60 + 200 * seed)
    for step in range(400):
        values = {key: bytes(rng.choice(sizes)) for key in rng.sample(keys, rng.randint(1, 3))}

        def store(target, values=values):
            target.set_many(values, None)

        assert outcome_of(store, cache) == outcome_of(store, model)
        deleted = rng.choice(keys)
        assert cache.delete(deleted) == model.delete(deleted)
        read = copies.state.older_keys(name, rng.sample(keys, 3))
        copies.mark_reads({name: read})
        model.mark_reads(read)
        assert keys_in(copies, name) == list(model.items), step
        if step % 150 == 100:
            copies.members[1] = copies.members[1].restarted()
    assert model.evictions > 100
    assert contents(copies.members[0]) == contents(copies.members[1])
