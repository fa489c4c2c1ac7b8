"""A crawler's small sessions evict each other, and small keys keep their protection."""

import pytest

from harness.cache.copies import Copies, contents
from rafthttp.features.cache import operations
from rafthttp.features.cache.policies import EVEN_SESSIONS, SIZE
from rafthttp.features.cache.records import (
    BY_AGE_SINCE,
    BY_SIZE_SINCE,
    EVEN_SESSIONS_SINCE,
    FAIR_SESSIONS_SINCE,
)
from rafthttp.features.cache.state import CacheState
from rafthttp.features.cluster_state import ClusterState

LIMIT = 30_000
SMALL = 60
LARGE = 1300
ONE_PREFIX = ("django:1/sessions", "django:1/sessions")
TWO_PREFIXES = ("django:1/sessions", "django:2/sessions")
PLACES = [("sessions", "sessions"), ONE_PREFIX, TWO_PREFIXES]


def write(copies, name, prefix, count, size, batch=1):
    cache = copies.cache.namespace(name, size_max=LIMIT)
    keys = [f"{prefix}{number:03}" for number in range(count)]
    for start in range(0, count, batch):
        cache.set_many(dict.fromkeys(keys[start : start + batch], bytes(size)))
    return keys


def count_kept(copies, name, keys):
    assert contents(copies.members[0]) == contents(copies.members[1])
    assert sum(space.size_bytes for space in copies.state.namespaces.values()) <= LIMIT
    return len(copies.state.namespaces[name].records.keys() & keys)


@pytest.mark.parametrize("batch", [1, 40])
@pytest.mark.parametrize(
    ("of_users", "of_crawler"),
    [*PLACES, *((name, name) for name in ("django/sessions", "flask_session", "sessions@shop"))],
)
def test_small_sessions_of_a_crawler_evict_their_own_kind(of_users, of_crawler, batch):
    copies = Copies()
    users = write(copies, of_users, "user", 9, LARGE)
    visits = write(copies, of_crawler, "visit", 120, SMALL, batch)
    assert count_kept(copies, of_users, users) == 9
    assert count_kept(copies, of_crawler, visits[-50:]) == 50


@pytest.mark.parametrize(("of_users", "of_crawler"), PLACES)
def test_a_crawler_gets_no_more_room_with_sessions_of_several_sizes(of_users, of_crawler):
    copies = Copies()
    users = write(copies, of_users, "user", 9, LARGE)
    for number, size in enumerate([100, 200, 300] * 30):
        write(copies, of_crawler, f"visit{number}", 1, size)
    assert count_kept(copies, of_users, users) == 9


@pytest.mark.parametrize(("of_users", "of_crawler"), PLACES)
def test_a_small_session_takes_room_from_large_ones_that_take_the_most(of_users, of_crawler):
    copies = Copies()
    users = write(copies, of_users, "user", 19, LARGE)
    visits = write(copies, of_crawler, "visit", 40, SMALL)
    assert count_kept(copies, of_crawler, visits) == 40
    assert count_kept(copies, of_users, users) == 12


@pytest.mark.parametrize("rewrites", [0, 10])
@pytest.mark.parametrize(("of_users", "of_robot"), PLACES)
def test_large_sessions_evict_no_small_ones_within_their_half(of_users, of_robot, rewrites):
    copies = Copies()
    users = write(copies, of_users, "user", 56 - rewrites, SMALL, 60)  # each counts 267 bytes
    rewritten = dict.fromkeys(write(copies, of_robot, "own", rewrites, SMALL), bytes(SMALL))
    for number in range(30):
        cache = copies.cache.namespace(of_robot, size_max=LIMIT)
        cache.set_many({f"robot{number}": bytes(LARGE), **rewritten})
    assert count_kept(copies, of_users, users) == len(users)


@pytest.mark.parametrize(
    ("version", "kept"),
    [(EVEN_SESSIONS_SINCE, LIMIT // 2 // 1507), (EVEN_SESSIONS_SINCE - 1, LIMIT // 4 // 1507 + 1)],
)
@pytest.mark.parametrize(("of_users", "of_crawler"), PLACES)
def test_users_take_half_of_the_room_from_a_crawler_that_has_gone(
    monkeypatch, of_users, of_crawler, version, kept
):
    """Each user counts 1507 bytes. The last may evict a small session beyond the share."""
    monkeypatch.setattr(ClusterState, "version", version)
    copies = Copies()
    write(copies, of_crawler, "visit", 120, SMALL, 40)
    users = write(copies, of_users, "user", 9, LARGE)
    assert count_kept(copies, of_users, users) == kept


@pytest.mark.parametrize("name", ["django/counters", "django:1/counters", "limits", "pages"])
def test_small_keys_of_other_namespaces_keep_three_quarters(name):
    copies = Copies()
    counters = write(copies, name, "counter", 83, SMALL, 40)  # each counts 270 bytes
    write(copies, name, "large", 20, LARGE)
    assert count_kept(copies, name, counters) == 83


@pytest.mark.parametrize(
    "name", ["django/counters", "django:1/counters", "limits", "session-limits", "pages"]
)
def test_small_keys_of_other_namespaces_still_displace_large_ones(name):
    copies = Copies()
    write(copies, name, "large", 9, LARGE)
    counters = write(copies, name, "counter", 80, SMALL)
    assert count_kept(copies, name, counters) == 80


def test_a_rate_limit_makes_a_namespace_one_of_counters():
    copies = Copies()
    write(copies, "sessions", "user", 1, LARGE)
    hit = operations.Hit("sessions", 0, "key", 1, 5, 10**9, True)
    copies._call(CacheState.change_cache, 0, operations.encode(hit))
    write(copies, "sessions", "user", 1, LARGE)
    assert copies.state.namespaces["sessions"].policy == SIZE


@pytest.mark.parametrize(("of_users", "of_crawler"), PLACES)
def test_entries_before_the_activation_keep_their_rule(monkeypatch, of_users, of_crawler):
    monkeypatch.setattr(ClusterState, "version", FAIR_SESSIONS_SINCE - 1)
    copies = Copies()
    users = write(copies, of_users, "user", 9, LARGE)
    write(copies, of_crawler, "visit", 120, SMALL)
    assert count_kept(copies, of_users, users) == 5  # a quarter of the limit


def test_entries_of_the_version_before_even_sessions_still_spare_users(monkeypatch):
    monkeypatch.setattr(ClusterState, "version", EVEN_SESSIONS_SINCE - 1)
    copies = Copies()
    users = write(copies, "sessions", "user", 9, LARGE)
    write(copies, "sessions", "visit", 120, SMALL, 40)
    assert count_kept(copies, "sessions", users) == 9


@pytest.mark.slow
@pytest.mark.parametrize(
    "version",
    [
        BY_SIZE_SINCE - 1,
        BY_AGE_SINCE - 1,
        BY_AGE_SINCE,
        FAIR_SESSIONS_SINCE - 1,
        EVEN_SESSIONS_SINCE - 1,
    ],
)
@pytest.mark.parametrize("name", ["django/sessions", "django:1/sessions"])
def test_the_activation_evicts_nothing_and_covers_existing_namespaces(monkeypatch, name, version):
    with monkeypatch.context() as earlier:
        earlier.setattr(ClusterState, "version", version)
        copies = Copies()
        write(copies, name, "earlier visit", 120, SMALL, 40)
    before = list(copies.state.namespaces[name].records.items())
    copies.upgrade()
    assert list(copies.state.namespaces[name].records.items()) == before
    assert copies.state.namespaces[name].policy == EVEN_SESSIONS
    assert copies.state.counts_reads(name)
    users = write(copies, name, "user", 4, LARGE)
    copies.members[1] = copies.members[1].restarted()
    write(copies, name, "visit", 120, SMALL, 10)
    assert count_kept(copies, name, users) == 4
