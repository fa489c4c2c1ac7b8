"""Each invariant of the stored states: a sound state passes, and one corruption breaks it."""

from heapq import heappush
from operator import setitem
from unittest import mock

import pytest

from harness.invariants import InvariantError
from harness.queues import queue_copy
from harness.queues.queue_copy import QueueCopy
from harness.server_simulator.queues import simulate_queues
from harness.stored_states import (
    check_after_command,
    check_cache,
    check_locks,
    check_pauses,
    check_queues,
    checked_commands,
    commands,
)
from rafthttp.features.cache import records as cache_records
from rafthttp.features.cache.namespace import Namespace
from rafthttp.features.cache.policies import AGE
from rafthttp.features.cache.records import NEVER
from rafthttp.features.cluster_state import ClusterState
from rafthttp.features.locks import state as locks_state
from rafthttp.features.locks.state import Locks
from rafthttp.features.queues import calls, records, revocations
from rafthttp.features.queues.records import Queue
from rafthttp.features.queues.store import QueueStore

DEAD, HELD, KEYED, EXPIRING, DELAYED, REVOKED, REPLY = 1, 2, 3, 4, 5, 6, 7


@pytest.fixture
def locks():
    """The claim 1 holds a lock, and the claim 2 waits for it."""
    state = Locks()
    state.claims = {one: locks_state.Claim("a", "n1", str(one), 10.0, one) for one in (1, 2)}
    state.queues = {"a": [1, 2]}
    state.withdraw("a", "3")
    check_locks(state)
    return state


LOCK_FAULTS = {
    "renewal after the claim": lambda state, _: setattr(state.claims[2], "renewed", 1),
    "only the first holds": lambda state, _: setattr(state.claims[2], "held_since", 5),
    "one claim for a request": lambda state, _: setattr(state.claims[2], "request", "1"),
    "only a holder is revoked": lambda state, _: setattr(state.claims[2], "is_revoked", True),
    "a revoked claim can expire": lambda state, _: vars(state.claims[1]).update(
        is_revoked=True, ttl=float("inf")
    ),
    "claims queue by rising fences": lambda state, _: state.queues["a"].reverse(),
    "withdrawn limit": lambda _, patch: patch.setattr(locks_state, "_WITHDRAWN_MAX", 0),
    "index of requests": lambda state, _: state._fences().clear(),
}


@pytest.mark.parametrize("invariant", LOCK_FAULTS)
def test_a_corruption_of_the_locks_is_found(locks, monkeypatch, invariant):
    LOCK_FAULTS[invariant](locks, monkeypatch)
    with pytest.raises(InvariantError, match=f"^{invariant}: "):
        check_locks(locks)


@pytest.fixture
def cache():
    """The namespace "n" of the pool "p" has two tiny keys that expire, and two of class 1."""
    space = Namespace(is_by_size=True, pool="p")
    space.adopt_policy(AGE)
    tiny = [("a", b"b", 10**9), ("b", b"b", 10**12)]
    space.write([*tiny, ("c", bytes(200), NEVER), ("d", bytes(200), NEVER)], 0)
    state = ClusterState()
    state.namespaces = {"n": space}
    state.pool_bytes = {"p": space.size_bytes}
    check_cache(state)
    return state


NAMESPACE_FAULTS = {
    "bytes of a namespace": lambda space: space.records.pop("a"),
    "size classes": lambda space: space.classes.clear(),
    "next evictions": lambda space: space.oldest.update(b=None),
    "keys of a class": lambda space: space.classes[1].keys.pop("d"),
    "bytes of a class": lambda space: setattr(space.classes[1], "size_bytes", 1),
    "stamps rise": lambda space: space.classes[1].keys.update(d=1),
    "oldest stamp": lambda space: setattr(space.classes[1], "oldest_stamp", 1),
    "ages follow the policy": lambda space: setattr(space, "young", None),
    "young keys": lambda space: space.young.add("c"),
    "times of writes": lambda space: space.stored_ns.update(gone=1),
    "deadlines": lambda space: space.deadlines.take(),
    "order of slots": lambda space: space.deadlines.slots.reverse(),
    "bytes of pools": lambda space: setattr(space, "pool", "other"),
}
CACHE_FAULTS = {
    "stamps of pools": lambda state, _: state.pool_written_bytes.update(gone=1),
    "limit of namespaces": lambda _, patch: patch.setattr(cache_records, "NAMESPACES_MAX", 0),
}


@pytest.mark.parametrize("invariant", NAMESPACE_FAULTS | CACHE_FAULTS)
def test_a_corruption_of_the_cache_is_found(cache, monkeypatch, invariant):
    if invariant in NAMESPACE_FAULTS:
        NAMESPACE_FAULTS[invariant](cache.namespaces["n"])
    else:
        CACHE_FAULTS[invariant](cache, monkeypatch)
    with pytest.raises(InvariantError, match=f"^{invariant}: "):
        check_cache(cache)


@pytest.fixture
def copy():
    """The queue "q" has a message in each place, and the queue "r" has a reply."""
    copy = QueueCopy()
    copy.start("x", 1)
    copy.put(b"dead")
    copy.end("x", "dead")
    copy.put(b"held")
    copy.put(b"keyed", key="k", revocation_id="live")
    copy.put(b"expiring", expires=9)
    copy.put(b"delayed", delay=5)
    copy.put(b"revoked", revocation_id="revoked")
    copy.ask(calls.revoke(["revoked"]))
    copy.put(b"reply", "r", queue_expires=9)
    return copy


PAUSE_FAULTS = {
    "time only with a pause": {"paused_at_ns": 1},
    "time only with a drain": {"drained_at_ns": 1},
    "a drain ends with its pause": {"drain_index": 900, "resumed_index": 901},
    "no delivery in a drain": {"drain_index": 1},
}


@pytest.mark.parametrize("invariant", PAUSE_FAULTS)
def test_a_corruption_of_a_pause_or_a_drain_is_found(copy, invariant):
    (message,) = next(iter(copy.state.consumers.values())).held.values()
    message.queue = "task/mail"
    check_pauses(copy.state)
    vars(copy.state).update(PAUSE_FAULTS[invariant])
    with pytest.raises(InvariantError, match=f"^{invariant}: "):
        check_pauses(copy.state)


def take_the_revocation_back(state, queue):
    message = queue.revoked[REVOKED]
    state.revocable[message.revocation_id] = {REVOKED: "q"}


def give_the_held_message_a_key(consumer):
    (message,) = consumer.held.values()
    message.key = "k"
    message.body = message.body[1:]  # its cost stays the same


QUEUE_FAULTS = {
    "own place": lambda _, queue: setattr(queue.waiting[KEYED], "queue", "r"),
    "one place": lambda _, queue: setitem(queue.delayed, KEYED, queue.waiting[KEYED]),
    "queue of a message": lambda state, _: setattr(state.dead_letters[DEAD], "queue", "gone"),
    "numbers rise": lambda state, _: setattr(state, "last_message", REPLY - 1),
    "lease of a consumer": lambda state, _: state.claims.clear(),
    "deliveries rise": lambda state, _: setattr(state, "last_delivery", 0),
    "no unused queue": lambda state, _: state.message_queues.update(unused=Queue()),
    "idle consumers": lambda _, queue: queue.idle.update(gone=None),
    "index of keys": lambda _, queue: queue.keys.clear(),
    "heaps": lambda _, queue: queue.lanes[records.USUAL].reverse(),
    "lanes": lambda _, queue: setattr(queue.waiting[KEYED], "losses", 1),
    "timer of an expiry": lambda _, queue: setattr(queue.waiting[EXPIRING], "expires_ns", 1),
    "timer of a delay": lambda _, queue: setattr(queue.delayed[DELAYED], "due_ns", 1),
    "totals": lambda state, _: setattr(state, "queued_bytes", 0),
    "no empty revocation id": lambda state, _: setitem(state.revocable, b"id", {}),
    "index of revocation ids": lambda state, _: setitem(state.revocable, b"id", {HELD: "q"}),
    "only revoked apart": take_the_revocation_back,
    "timers of replies": lambda state, _: state.reply_timers.clear(),
    "first timer of replies": lambda state, _: heappush(state.reply_timers, (0, "r")),
    "deadlines of replies": lambda state, _: (
        state.reply_deadlines_ns.update(gone=0),
        heappush(state.reply_timers, (0, "gone")),
    ),
}
CONSUMER_FAULTS = {
    "queues of a consumer": lambda consumer: consumer.queues.append("gone"),
    "notes of deliveries": lambda consumer: setitem(consumer.timeouts, 1, None),
    "keys end with the wait": give_the_held_message_a_key,
}


@pytest.mark.parametrize("invariant", QUEUE_FAULTS | CONSUMER_FAULTS)
def test_a_corruption_of_the_queues_is_found(copy, invariant):
    if invariant in QUEUE_FAULTS:
        QUEUE_FAULTS[invariant](copy.state, copy.state.message_queues["q"])
    else:
        CONSUMER_FAULTS[invariant](copy.consumer("x"))
    with pytest.raises(InvariantError, match=f"^{invariant}: "):
        check_queues(copy.state)


def test_each_wrong_account_of_a_queue_is_found(copy):
    counts = ["consumers", "held", "held_revoked", "dead"]
    sizes = ["size_bytes", "dead_bytes", "delayed_bytes", "revoked_bytes", "reply_bytes"]
    for field in counts + sizes:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(copy.state.message_queues["q"], field, -1)
            with pytest.raises(InvariantError, match=f"^accounts: .*'{field}'"):
                check_queues(copy.state)


@pytest.mark.parametrize(
    ("invariant", "module", "limit"),
    [
        ("limit of deliveries", records, "HELD_MAX"),
        ("limit of dead letters", records, "DEAD_MAX"),
        ("limit of dead letters", records, "DEAD_BYTES_MAX"),
        ("limit of declarations", records, "QUEUES_MAX"),
        ("limit of revocations", revocations, "RECENT_MAX"),
    ],
)
def test_an_exceeded_limit_of_the_queues_is_found(copy, monkeypatch, invariant, module, limit):
    copy.end("x", "dead")  # a sole dead letter may exceed the limits
    copy.state.declared_expiries_ns["r"] = 0
    monkeypatch.setattr(module, limit, 0)
    with pytest.raises(InvariantError, match=f"^{invariant}: "):
        check_queues(copy.state)


def test_a_large_state_is_checked_at_every_few_indexes(cache, monkeypatch):
    monkeypatch.setattr(commands, "RECORDS_PER_COMMAND", 2)
    cache.pool_bytes.clear()
    failed = []
    for index in range(1, 7):
        try:
            check_after_command(cache, index)
        except InvariantError:
            failed.append(index)
    assert failed == [3, 6]  # one namespace and four keys are five records


def test_a_fault_is_raised_after_the_block_and_changes_no_answer(copy):
    numbers = []

    def run():
        with checked_commands():
            copy.state.queued_bytes += 1
            numbers.append(copy.put(b""))

    with (
        mock.patch.object(queue_copy, "check_after_command"),
        pytest.raises(InvariantError, match=r"^totals: .* at log index \d+"),
    ):
        run()
    assert numbers == [REPLY + 1]


def test_a_fault_does_not_hide_the_error_of_a_run(copy):
    def run():
        with checked_commands():
            copy.state.queued_bytes += 1
            copy.put(b"")

    with pytest.raises(InvariantError, match=r"^totals: ") as caught:
        run()
    assert "a stored state was wrong: totals: " in caught.value.__notes__[0]


@pytest.mark.wide
def test_a_simulation_finds_an_account_that_no_client_sees(monkeypatch):
    def count_twice(state, queue, growth):
        queue.size_bytes += growth
        state.queued_bytes += 2 * growth

    monkeypatch.setattr(QueueStore, "_add_queued_bytes", count_twice)
    with pytest.raises(InvariantError, match=r"^totals: .* at log index \d+"):
        simulate_queues(0, "right", ())
