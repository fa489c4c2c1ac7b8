"""Eviction by size, and the limit that the namespaces of each KEY_PREFIX share."""

import random

import pytest

from harness.cache.copies import Copies, contents
from harness.stored_states import check_cache
from harness.suite.sizes import some_quick
from rafthttp import EntryTooLargeError, OverloadedError
from rafthttp.features.cache import state
from rafthttp.features.cache.records import ALL_POOLED_SINCE, BY_SIZE_SINCE
from rafthttp.features.cluster_state import ClusterState


def release(copies, number, size_max=100_000, kind="other"):
    return copies.cache.namespace(f"django:{number}/{kind}", size_max=size_max)


@pytest.mark.parametrize("flooding", [0, 1])
def test_large_values_do_not_evict_small_keys_of_any_prefix(flooding):
    copies = Copies()
    release(copies, 0).set("lockout", 3)
    for number in range(40):
        release(copies, flooding).set(str(number), bytes(9000))
    assert release(copies, 0).get("lockout") == 3
    keys = list(map(str, range(40)))
    assert list(release(copies, flooding).get_many(keys)) == keys[-10:]


def test_a_value_that_only_fits_without_the_small_keys_is_refused():
    cache = Copies().cache.namespace("a", size_max=10_000)
    cache.set("lockout", 3)
    with pytest.raises(EntryTooLargeError, match="beside its small keys"):
        cache.set("page", bytes(9700))
    cache.set("lockout", bytes(9700))


def test_a_flood_of_small_keys_leaves_a_quarter_to_large_ones():
    cache = Copies().cache.namespace("a", size_max=10_000)
    cache.set_many(dict.fromkeys("abcd", bytes(2000)))
    for number in range(100):
        cache.set(str(number), 1)
    assert list(cache.get_many(list("abcd"))) == ["d"]


@pytest.mark.parametrize("flooding", [0, 1])
@pytest.mark.parametrize(
    ("kept", "flood"),
    some_quick([(8, 200), (8, 400), (200, 8), (600, 8), (600, 1100), (600, 9000)], every=3),
)
def test_a_flood_displaces_no_small_key_or_session_of_another_size(kept, flood, flooding):
    copies = Copies()
    kind = "other" if kept <= 512 else "sessions"
    release(copies, 0, 20_000, kind).set("lockout", bytes(kept))
    for number in range(40_000 // (flood + 200)):
        release(copies, flooding, 20_000, kind).set(str(number), bytes(flood))
    assert release(copies, flooding, 20_000, kind).get("0") is None
    assert release(copies, 0, 20_000, kind).get("lockout") == bytes(kept)


def test_a_new_release_takes_the_room_of_earlier_ones_but_for_a_quarter():
    copies, keys = Copies(), list(map(str, range(25)))
    for number in range(5):
        for key in keys:
            release(copies, number).set(key, bytes(4790))
        copies.seconds += 7200
    kept = [len(release(copies, number).get_many(keys)) for number in range(5)]
    assert (sum(kept), kept[-1]) == (20, 15)
    release(copies, 5).set("menu", bytes(99_000))
    assert not any(release(copies, number).get_many(keys) for number in range(5))


def test_a_quiet_prefix_with_a_modest_share_keeps_all_its_sessions():
    copies, keys = Copies(), list(map(str, range(20)))
    release(copies, "shop", kind="sessions").set_many(dict.fromkeys(keys, bytes(800)))
    copies.seconds = 7200
    for number in range(150):
        release(copies, "blog", kind="sessions").set(str(number), bytes(800))
    assert len(release(copies, "shop", kind="sessions").get_many(keys)) == 20


@pytest.mark.parametrize("size", [700, 9000])
def test_an_earlier_release_keeps_only_the_large_keys_that_are_read(size):
    copies = Copies()
    release(copies, 0).set_many(dict.fromkeys(["read", "dead"], bytes(size)))
    for number in range(40):
        release(copies, 1).set(str(number), bytes(9700))
        copies.mark_reads({"django:0/other": copies.state.older_keys("django:0/other", ["read"])})
    assert list(release(copies, 0).get_many(["read", "dead"])) == ["read"]


def test_a_pool_makes_room_although_the_write_names_its_oldest_key():
    copies = Copies()
    release(copies, 0).set("old", bytes(600))
    for _ in range(3):
        release(copies, 1).set("page", bytes(60_000))
    assert release(copies, 0).add_many({"old": b"", "new": bytes(60_000)}) == ["new"]
    assert release(copies, 1).get("page") is None


def test_the_keys_of_a_higher_limit_make_a_pool_full_only_near_that_limit():
    copies = Copies()
    release(copies, "tiny", 9000).set("menu", bytes(1000))
    release(copies, "main").set_many(dict.fromkeys("abcde", bytes(9000)))
    assert copies.state.older_keys("django:tiny/other", ["menu"]) == []
    release(copies, "main").set_many(dict.fromkeys("fghij", bytes(9000)))
    assert copies.state.older_keys("django:tiny/other", ["menu"]) == ["menu"]


def test_an_earlier_release_with_a_higher_limit_does_not_raise_that_of_later_ones():
    copies = Copies()
    release(copies, 0, 10**9).set("version", 1)
    for number in range(1, 5):
        release(copies, number).set("menu", bytes(90_000))
    assert copies.state.pool_bytes["other"] < 100_000


def test_an_alias_with_a_low_limit_does_not_evict_one_with_a_high_limit():
    copies = Copies()
    release(copies, "main").set("menu", bytes(50_000))
    copies.seconds = 7200
    release(copies, "tiny", 2000).set("menu", bytes(1000))
    release(copies, "tiny", 2000).clear()
    assert release(copies, "main").get("menu")


def test_releases_do_not_use_up_the_namespaces(monkeypatch):
    monkeypatch.setattr(state, "NAMESPACES_MAX", 3)
    copies = Copies()
    copies.cache.set("own", 1)
    for copies.seconds in range(1, 6):
        release(copies, copies.seconds).set("a", 1)
        copies.seconds += 0.5
        release(copies, "live").set("a", 1)
    assert set(copies.state.namespaces) == {"default", "django:live/other", "django:5/other"}
    assert copies.state.pool_bytes == {"other": 2 * 209}
    assert copies.state.namespaces["django:5/other"].evictions == 1


@pytest.mark.slow
def test_earlier_entries_keep_their_rules_and_the_upgrade_evicts_nothing(monkeypatch):
    with monkeypatch.context() as earlier:
        earlier.setattr(ClusterState, "version", BY_SIZE_SINCE - 1)
        earlier.setattr(state, "NAMESPACES_MAX", 3)
        copies = Copies()
        for number in range(3):
            release(copies, number).set("lockout", 3)
            for key in "abc":
                release(copies, number).set(key, bytes(45_000))
            assert release(copies, number).get("lockout") is None
        with pytest.raises(OverloadedError):
            release(copies, 3).set("a", 1)
    monkeypatch.setattr(ClusterState, "version", ALL_POOLED_SINCE - 1)
    copies.upgrade()
    release(copies, 0).set("lockout", 3)
    release(copies, 3).set("a", bytes(90_000))
    assert [list(release(copies, one).get_many(list("abc"))) for one in range(3)] == [
        ["b", "c"]
    ] * 3
    for key in "def":
        release(copies, 0).set(key, bytes(45_000))
    assert list(copies.state.namespaces["django:0/other"].records) == ["lockout", "e", "f"]


@pytest.mark.parametrize("between", [[], [ALL_POOLED_SINCE - 1]])
def test_earlier_namespaces_join_their_pool_without_a_loss_and_then_share_its_limit(
    between, monkeypatch
):
    monkeypatch.setattr(ClusterState, "version", BY_SIZE_SINCE - 1)
    copies = Copies()
    for number in range(2):
        release(copies, number).set("lockout", 3)
        release(copies, number).set("a", bytes(40_000))
    copies.cache.set("page", bytes(40_000))
    for version in [*between, ALL_POOLED_SINCE]:
        monkeypatch.setattr(ClusterState, "version", version)
        copies.upgrade()
    spaces = copies.state.namespaces
    assert all(space.is_by_size for space in spaces.values())
    assert [list(space.records) for space in spaces.values()] == [["lockout", "a"]] * 2 + [["page"]]
    pooled_bytes = spaces["django:0/other"].size_bytes + spaces["django:1/other"].size_bytes
    assert copies.state.pool_bytes == {"other": pooled_bytes}

    release(copies, 1).set("b", bytes(40_000))  # its own limit would have room for that
    assert release(copies, 0).get_many(["lockout", "a"]) == {"lockout": 3}
    assert list(release(copies, 1).get_many(["lockout", "a", "b"])) == ["lockout", "a", "b"]


def test_keys_keep_their_ages_when_their_namespace_joins_a_pool(monkeypatch):
    monkeypatch.setattr(ClusterState, "version", BY_SIZE_SINCE - 1)
    copies = Copies()
    for number in range(2):
        release(copies, number).set("lockout", 3)
    monkeypatch.setattr(ClusterState, "version", ALL_POOLED_SINCE - 1)
    copies.upgrade()
    for number, keys in enumerate(["a", "abc"]):
        for key in keys:
            release(copies, number).set(key, bytes(9000))

    def list_ages():
        spaces = copies.state.namespaces.values()
        return [space.large_ages(copies.state._written_bytes(space)) for space in spaces]

    ages = list_ages()
    assert [sum(own.values()) > 18_000 for own in ages] == [False, True]
    monkeypatch.undo()
    copies.upgrade()
    assert list_ages() == ages


@pytest.mark.wide
@pytest.mark.parametrize("seed", range(2))
def test_the_sums_stay_exact_and_copies_stay_equal(seed):
    rng, copies = random.Random(seed), Copies()
    for _ in range(500):
        copies.seconds += rng.choice((0, 0, 1, 500))
        cache, key = release(copies, rng.randrange(4), 10_000), str(rng.randrange(30))
        value = bytes(rng.choice((0, 128, 129, 512, 513, 3000)))
        cache.set(key, value, rng.choice((None, None, 900)))
        assert cache.get(key) == value
        copies.mark_reads({f"django:{rng.randrange(4)}/other": [str(rng.randrange(30))]})
        if rng.random() < 0.03:
            rng.choice((cache.clear, copies.rewind))()
            copies.members[1] = copies.members[1].restarted()
        check_cache(copies.state)
        assert copies.state.pool_bytes.get("other", 0) <= 10_000 + 712
        for one in copies.state.namespaces.values():
            for number, size_class in one.classes.items():
                sizes = {len(one.records[key]) - 10 for key in size_class.keys}
                assert sizes == {{1: 129, 2: 512, 3: 513, 5: 3000}[number]}
    assert contents(copies.members[0]) == contents(copies.members[1])
