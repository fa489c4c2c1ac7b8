"""The rules of the cache, on copies that apply one log with chosen times."""

import random

import pytest

from harness.cache.copies import Copies, contents
from harness.cache.model import CacheModel, outcome_of, random_call, size_of
from rafthttp import EntryTooLargeError, OverloadedError
from rafthttp.features.cache import state
from rafthttp.state.expiring import REMOVALS_MAX


@pytest.mark.wide
@pytest.mark.parametrize("seed", range(8))
def test_it_does_what_a_dictionary_with_a_clock_does(seed):
    rng, copies = random.Random(seed), Copies()
    # With a limit, each deadline is inside a slot that ends at the next time of the clock.
    size_max, step = rng.choice([(1200, 0.5), (30_000, 0.5), (2**40, 0.125)])
    ttls = [None, None, 0, -1, 0.25, 0.75, 2.25, 30.25]
    keys = [f"ключ{number}" for number in range(150 if size_max == 30_000 else 8)]
    spaces = [
        (name, copies.cache.namespace(name, size_max=size_max), CacheModel(size_max))
        for name in ("a", "b")
    ]
    for number in range(400):
        copies.seconds += step * rng.choice((0, 0, 0, 1, 1, 3, -2))
        if rng.random() < 0.03:
            copies.members[1] = rng.choice(copies.members).restarted()
        name, cache, model = rng.choices(spaces, (5, 1))[0]
        for _, _, one in spaces:
            one.advance(copies.seconds)
        call = random_call(rng, keys, ttls)
        assert outcome_of(call, cache) == outcome_of(call, model), number
        if number % 10 == 0 and (space := copies.state.namespaces.get(name)):
            copies.trim()
            assert space.size_bytes <= size_max
            assert space.evictions == model.evictions
            if step == 0.5:
                assert list(space.records) == list(model.items)
                assert space.size_bytes == size_of(model.items)
    assert contents(copies.members[0]) == contents(copies.members[1])


@pytest.mark.slow
def test_a_key_expires_exactly_at_its_deadline_and_stays_away():
    copies = Copies()
    copies.cache.set("a", 1, 10)
    copies.seconds = 9.999999999
    assert (copies.cache.get("a"), copies.cache.ttl("a")) == (1, 1e-9)
    for copies.seconds in (10, 5):
        assert (copies.cache.get("a"), copies.cache.ttl("a")) == (None, None)
        assert not copies.cache.touch("a", 100)
        copies.members = [one.restarted() for one in copies.members]


@pytest.mark.wide
def test_a_flood_evicts_the_oldest_of_its_own_namespace_only():
    copies = Copies()
    pages = copies.cache.namespace("pages", size_max=300 * 304)
    copies.cache.set("session", "ann")
    keys = [f"{number:04}" for number in range(1000)]
    for number, key in enumerate(keys):
        pages.set(key, bytes(100))
        if number % 100 == 0:
            assert pages.touch("0000", None)
    assert list(pages.get_many(keys)) == ["0000", *keys[-299:]]
    assert copies.cache.get("session") == "ann"
    assert copies.state.namespaces["pages"].evictions == 700


def test_each_entry_removes_a_bounded_number_of_expired_keys():
    copies = Copies()
    for name in ("a", "b"):
        copies.cache.namespace(name).set_many(
            dict.fromkeys(map(str, range(REMOVALS_MAX + 1)), 0), 1
        )
    copies.cache.set("kept", 1, 60)
    copies.seconds, left = 2, []
    while copies.state.has_removal(copies.now_ns):
        copies.trim()
        left.append(sum(len(one.records) for one in copies.state.namespaces.values()))
    assert left == [REMOVALS_MAX + 3, 3, 1]
    assert copies.state.namespaces["a"].size_bytes == 0


def test_keys_that_were_deleted_or_written_again_leave_nothing_to_remove():
    copies = Copies()
    copies.cache.set_many({"a": 1, "b": 2, "c": 3}, 1)
    copies.cache.delete("a")
    copies.cache.set("b", 2)
    copies.cache.touch("c", None)
    assert not copies.state.has_removal(copies.now_ns + 10**18)


def test_a_lowered_limit_is_reached_in_several_entries_and_stays():
    copies, count = Copies(), REMOVALS_MAX + 100
    copies.cache.set_many({f"{number:04}": b"" for number in range(count)})
    copies.cache.namespace("default", size_max=10 * 204).set("last", b"")
    space = copies.state.namespaces["default"]
    assert len(space.records) == count
    copies.trim()
    assert len(space.records) == 100
    copies.trim()
    copies.cache.set("next", b"")
    assert (len(space.records), list(space.records)[-2:]) == (10, ["last", "next"])


def test_a_refused_call_changes_neither_keys_nor_the_limit():
    copies = Copies()
    copies.cache.set_many({"a": 1, "text": "1"})
    before = contents(copies.members[0])
    with pytest.raises(EntryTooLargeError, match="has room for 300; nothing was changed"):
        copies.cache.namespace("default", size_max=300).set("a", bytes(100))
    with pytest.raises(TypeError, match="the value of 'text' is no integer"):
        copies.cache.incr_many({"a": 1, "new": 1, "text": 1})
    assert contents(copies.members[0]) == before


def test_too_many_namespaces_are_refused_until_one_is_empty(monkeypatch):
    monkeypatch.setattr(state, "NAMESPACES_MAX", 2)
    copies = Copies()
    first, second, third = map(copies.cache.namespace, "abc")
    assert not third.delete("key")
    first.set("key", 1)
    second.set("key", 2)
    with pytest.raises(OverloadedError, match="has 2 namespaces with keys"):
        third.set("key", 3)
    second.clear()
    third.set("key", 3)
    assert [one.get("key") for one in (first, second, third)] == [1, None, 3]


def test_a_write_of_an_earlier_release_does_not_lower_a_limit_that_was_raised():
    copies, keys = Copies(), [f"{number:04}" for number in range(50)]
    earlier, later = (copies.cache.namespace("a", size_max=count * 204) for count in (10, 100))
    later.set_many(dict.fromkeys(keys, b""))
    for copies.seconds, count in ((3599, 50), (3600, 9)):
        earlier.set("last", b"")
        assert len(earlier.get_many(keys)) == count


@pytest.mark.wide
def test_keys_with_long_ttls_share_few_slots_and_are_removed_soon_after_their_deadline():
    rng, copies = random.Random(0), Copies()
    ttls = {str(number): 2 ** rng.uniform(14, 20) for number in range(1500)}
    for key, ttl in ttls.items():
        copies.cache.set(key, 1, ttl)
    space = copies.state.namespaces["default"]
    assert len(space.deadlines.slots) <= 7 * 64
    for copies.seconds in range(0, 1 << 21, 1 << 15):
        copies.trim()
        assert all(ttls[key] * 65 / 64 > copies.seconds for key in space.records)
        assert all(key in space.records for key, ttl in ttls.items() if ttl > copies.seconds)


def test_a_burst_of_expired_keys_makes_room_before_its_slot_has_ended():
    copies = Copies()
    cache = copies.cache.namespace("default", size_max=20 * 203)
    kept, burst, new = ([f"{name}{number:02}" for number in range(10)] for name in "kbn")
    cache.set_many(dict.fromkeys(kept, b""))
    cache.set_many(dict.fromkeys(burst, b""), 14 * 24 * 3600)
    copies.seconds = 14 * 24 * 3600
    assert not copies.state.has_removal(copies.now_ns)
    cache.set_many(dict.fromkeys(new, b""))
    assert list(copies.state.namespaces["default"].records) == kept + new


def test_a_cleared_namespace_takes_a_lower_limit_at_once():
    copies = Copies()
    copies.cache.namespace("default", size_max="64GiB").set("a", 1)
    copies.cache.clear()
    copies.cache.namespace("default", size_max="1KiB").set("a", 1)
    assert copies.state.namespaces["default"].size_bytes_max == 1024
