"""An entry changes no more than its effect and its evictions say."""

import random
from contextlib import suppress
from typing import get_args
from unittest.mock import Mock

import pytest

from harness.cache.copies import Copies
from rafthttp import Log
from rafthttp.features.cache import operations, state
from rafthttp.features.cache.local.entries import EntryEffect, effect_of, is_share
from rafthttp.features.cache.records import NEVER
from rafthttp.features.cache.requests import CacheRequests
from rafthttp.features.cache.windows import MovingWindow
from rafthttp.features.cluster_state import ClusterState
from rafthttp.raft.types import LogType
from rafthttp.state.encoding.methods import head_of
from rafthttp.state.sessions import envelope

SPACES = ["a", "django:1/other", "django:2/other", "django:3/other"]


def entry_of(function, *args):
    return Copies().members[0].fsm.encode(function, args, {})[1]


def effect(data, time_ns=5):
    return effect_of(Log(1, 1, LogType.COMMAND, data, appended_at_ns=time_ns))


def test_every_command_has_an_effect_or_is_known_to_leave_keys_and_clock_alone():
    harmless = """acquire activate begin begin_attempt begin_drain begin_pause compare
        confirm_lease_members declare end end_attempt end_drain end_pause expire expire_all
        find_holders mark_cache_reads note_task_marks poll_clocks record_silences release renew
        renew_all_for renew_for request_run revoke_claim share_cache withdraw"""
    found = [name for name in ClusterState._define().commands() if effect(head_of(name)) is None]
    assert sorted(found) == [f"raft.{name}" for name in harmless.split()]


def test_the_random_requests_have_every_operation():
    rng = random.Random(0)
    kinds = {type(random_request(rng).operation) for _ in range(300)}
    assert kinds == set(get_args(operations.Change))


@pytest.mark.parametrize("size", [1, 70_000, 4 << 20])
def test_a_change_names_its_keys_in_any_envelope(size):
    data = entry_of(
        ClusterState.change_cache, 7, CacheRequests().store("k", bytes(size), 1, True).data
    )
    number = envelope.SessionRequest(b"\n" * 16, 10, 10)
    for entry in (data, envelope.numbered(number, None, data), envelope.once("key", None, data)):
        time_ns, namespace, keys = effect(entry)
        assert (time_ns, namespace, list(keys)) == (7, "default", ["k"])
    assert effect(data[:-1]) == EntryEffect(NEVER, keys=None)


@pytest.mark.slow
def test_other_entries():
    share = entry_of(ClusterState.share_cache, ["n"])
    assert is_share(share)
    assert is_share(envelope.once("key", None, share))
    assert not is_share(entry_of(ClusterState.change_queues, 1, share))
    assert effect(entry_of(ClusterState.change_queues, 1, share)) == EntryEffect(5)
    assert effect(entry_of(ClusterState.report_clock, "n1", 1, 1, False)) == EntryEffect(NEVER)
    assert effect(entry_of(ClusterState.unshare_cache)).keys is None
    assert effect(entry_of(ClusterState.withdraw, "lock", "request")) is None


def random_request(rng):
    requests = CacheRequests(rng.choice(SPACES), rng.choice([1500, 3000]))
    keys, ttl = rng.sample("abcdefghijklmnop", 3), rng.choice([None, None, 0, 2, 9000])
    value = rng.choice([1, rng.randbytes(9), rng.randbytes(600)])
    common = [
        requests.store_many(dict.fromkeys(keys, value), ttl, rng.random() < 0.8),
        requests.incr(keys[0], 1, ttl, True),
        requests.touch(keys, ttl),
        requests.delete(keys[:1]),
        requests.hit(MovingWindow, "window", 5, 3, 1),
        requests.announce(keys[0], b"v", ttl),
        requests.exchange(keys[0], None, b"v", ttl),
        requests.append("list", keys[0], value, ttl, 3000),
    ]
    return rng.choice([*common * 5, requests.clear()])


@pytest.mark.wide
@pytest.mark.parametrize("seed", range(4))
def test_what_no_effect_or_eviction_names_stays_as_it_is(seed, monkeypatch):
    rng, copies, kept, evictions = random.Random(seed), Copies(), {}, []
    copies._call(ClusterState.share_cache, SPACES)
    monkeypatch.setattr(state, "NAMESPACES_MAX", 3 + seed % 2)
    apply = copies._apply

    def remove(namespace, keys):
        for one in [
            one for one in kept if one[0] == namespace and (keys is None or one[1] in keys)
        ]:
            del kept[one]

    def apply_and_compare(entry):
        time_ns, namespace, keys = effect(entry, copies.now_ns)
        remove(namespace, keys)
        answer, spaces = apply(entry), copies.state.namespaces
        assert copies.state.clock_ns <= time_ns
        now = {
            (name, key): one.find(key, time_ns)
            for name, one in spaces.items()
            for key in one.records
        }
        alive = {k: v for k, v in kept.items() if v and operations.deadline_of(v) > time_ns}
        assert alive.items() <= now.items()
        for name, key in {one for one in now if now[one]} - alive.keys():
            assert name == namespace
            assert keys is None or key in keys
        kept.update(now)
        return answer

    copies.state.watch(Mock(on_dropped=lambda *one: evictions.append(remove(*one))))
    copies._apply = apply_and_compare
    for _ in range(500):
        copies.seconds += rng.choice([0, 0, 0.5, 1500])
        with suppress(*operations.REFUSALS):
            copies.cache.internals.run(random_request(rng))
        copies.trim()
    assert len(evictions) > 20


def test_only_so_many_namespaces_are_shared():
    copies = Copies()
    copies._call(ClusterState.share_cache, [str(one) for one in range(1200)])
    assert len(copies.state.shared_namespaces) == 1000
