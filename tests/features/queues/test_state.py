"""The rules by which messages wait, are handed out, come back and die."""

import random
from typing import get_args
from uuid import UUID
from zlib import crc32

import pytest

from harness.queues.queue_copy import QueueCopy
from harness.stored_states import check_queues
from harness.suite.sizes import some_quick
from rafthttp import QueueFullError, StateMachine, command
from rafthttp.features.cluster_state import ClusterState
from rafthttp.features.queues import calls, dispatch, records, ring
from rafthttp.features.queues.operations import Event
from rafthttp.legacy.queues import open_lanes


class Shop(StateMachine):
    @command
    def order(self) -> None:
        self.enqueue("mail", delay=60, expires=90)

    @command
    def export(self) -> None:
        self.enqueue("mail", bytes(records.BODY_SIZE_BYTES_MAX), key="k")


@pytest.fixture
def copy():
    return QueueCopy(Shop)


def test_the_highest_priority_comes_first_and_then_the_oldest_of_all_queues(copy):
    for body, queue, priority in [(b"c", "q", 0), (b"d", "r", 0), (b"e", "q", -9), (b"a", "r", 7)]:
        copy.put(body, queue, priority=priority)
    copy.put(b"b", priority=7)
    copy.join("x", 9, ["q", "r"])
    assert copy.held("x") == [b"a", b"b", b"c", b"d", b"e"]


def test_consumers_take_turns_up_to_their_limits(copy):
    copy.join("x", 1)
    copy.join("y", 3)
    for body in (b"1", b"2", b"3", b"4", b"5"):
        copy.put(body)
    assert (copy.held("x"), copy.held("y")) == ([b"1"], [b"2", b"3", b"4"])
    copy.settle("x")
    assert copy.held("x") == [b"5"]


def test_the_limit_of_a_queue_counts_for_all_its_consumers(copy):
    copy.join("x", 5, held_max=2)
    copy.join("y", 5, held_max=2)
    for _ in range(5):
        copy.put(b"")
    assert (copy.figures().held, copy.figures().waiting) == (2, 3)
    copy.work("x", wish=({}, 0))
    copy.settle("x")
    assert len(copy.held("y")) == 2


def test_a_message_is_not_early_and_does_not_outlive_its_expiry(copy):
    copy.put(b"late", delay=60)
    copy.put(b"short", expires=30)
    copy.put(b"never", delay=60, expires=59)
    copy.wait(59.9)
    copy.join("x", 9)
    assert (copy.held("x"), copy.figures().expired) == ([], 2)
    copy.wait(0.1)
    assert copy.held("x") == [b"late"]


def test_a_held_message_does_not_expire(copy):
    copy.join("x", 1)
    copy.put(b"a", expires=1)
    copy.wait(5)
    assert copy.held("x") == [b"a"]


def test_a_key_merges_messages_until_one_is_handed_out(copy):
    first = copy.put(b"1", key="k")
    assert copy.put(b"2", key="k") == first != copy.put(b"3", "other", key="k")
    copy.join("x", 1)
    assert copy.put(b"4", key="k") != first
    copy.settle("x")
    assert copy.held("x") == [b"4"]


def test_a_full_queue_refuses_and_evicts_nothing(copy):
    copy.ask(calls.set_limit("q", 1000))
    copy.ask(calls.set_limit(None, 1500))
    first = copy.put(b"a" * 500, key="k")
    with pytest.raises(QueueFullError, match="its limit of 1,000 bytes"):
        copy.put(b"")
    assert copy.put(b"", key="k") == first
    copy.put(b"", "r")
    with pytest.raises(QueueFullError, match="all queues would exceed"):
        copy.put(b"", "s")
    assert list(copy.state.message_queues) == ["q", "r"]
    assert copy.ask(calls.purge("q")) == 1
    with pytest.raises(QueueFullError, match="it has 1 messages"):
        copy.put(b"", "r", length_max=1)


def test_a_returned_message_keeps_its_place_and_a_retry_waits(copy):
    copy.put(b"1")
    copy.put(b"2")
    copy.join("x", 1)
    copy.settle("x", "return")
    assert copy.held("x") == [b"1"]
    copy.settle("x", "retry", pause=5)
    copy.settle("x")
    assert (copy.held("x"), copy.figures().delayed) == ([], 1)
    copy.wait(5)
    (message,) = copy.consumer("x").held.values()
    assert (message.body, message.times, message.attempts) == (b"1", 3, 1)


def test_a_repeated_work_changes_nothing_and_one_from_after_a_backup_ends_the_consumer(copy):
    copy.put(b"1")
    copy.put(b"2")
    copy.join("x")
    assert copy.work("x", fetches=["q"]) == copy.work("x", fetches=["q"], step=0)
    assert copy.held("x") == [b"1"]
    assert copy.work("x", step=2) is None
    assert (copy.figures().waiting, copy.state.claims) == (2, {})


@pytest.mark.parametrize("killers", [1, 2, 12])
def test_messages_that_kill_their_consumers_take_no_other_with_them(copy, killers):
    bodies = [b"kill"] * killers + [b"good"] * 20
    random.Random(killers).shuffle(bodies)
    for body in bodies:
        copy.put(body)
    copy.join("x", 8)
    while copy.held("x"):
        if b"kill" in copy.held("x"):
            copy.lose("x")
            copy.join("x", 8)
        else:
            copy.settle("x")
    assert [one.body for one in copy.state.dead_letters.values()] == [b"kill"] * killers
    assert copy.figures().done == 20


def test_dead_letters_are_bounded_revived_and_purged(copy, monkeypatch):
    monkeypatch.setattr(records, "DEAD_MAX", 3)
    copy.join("x", 9)
    numbers = [copy.put(b"%d" % one) for one in range(4)]
    copy.settle("x", "dead")
    assert list(copy.state.dead_letters) == numbers[1:]
    assert copy.ask(calls.revive("other")) == 0
    assert copy.ask(calls.revive("q", numbers[:2])) == 1
    assert copy.held("x") == [b"1"]
    assert copy.ask(calls.purge("q", dead=True)) == 2
    assert copy.state.dead_bytes == 0


@pytest.mark.slow
def test_expired_and_finished_messages_leave_nothing_behind(copy):
    copy.put(b"stays", priority=1)
    copy.join("x", 1, ["r"])
    for _ in range(300):
        copy.put(b"", expires=1)
        copy.put(b"", "r", delay=9999, expires=99999)
        copy.ask(calls.purge("r"))
        copy.wait(1)
    assert len(copy.state.timers) + len(copy.state.message_queues["q"].lanes[0]) < 200


def test_a_snapshot_is_a_gap_only_for_those_behind_its_last_broadcast(copy):
    first = copy.ask(calls.publish("a", b"1"))
    second = copy.ask(calls.publish("a", b"2"))
    assert copy.state.ring.after(first, {"a"}).broadcasts == [(second, "a", b"2")]
    copy.put(b"")
    copy.restart()
    assert copy.state.ring.after(first, {"a"}) == ring.BroadcastBatch(second, second, {}, [])


def test_a_busy_topic_causes_no_gap_in_another(copy, monkeypatch):
    monkeypatch.setattr(ring, "BROADCASTS_MAX", 2)
    indexes = [copy.ask(calls.publish("busy", b"")) for _ in range(5)]
    assert copy.state.ring.after(0, {"quiet"}) == ring.BroadcastBatch(indexes[-1], 0, {}, [])
    assert copy.state.ring.after(0, None).dropped == {"busy": indexes[2]}


def test_a_dead_host_costs_a_message_one_loss_however_many_consumers_it_had(copy):
    for name in "abcdefz":
        copy.join(name, 9)
    copy.put(b"innocent")
    copy.wait(10)
    copy.work("z")
    for name in "abcdef":
        copy.lose(name)
    assert [one.losses for one in copy.consumer("z").held.values()] == [1]


def test_a_consumer_that_seemed_dead_gets_messages_once_it_renews(copy):
    copy.join("x", 9)
    copy.join("y", 9)
    copy.put(b"a")
    copy.lose("x")
    assert copy.held("y") == []
    copy.work("y")
    assert copy.held("y") == [b"a"]


@pytest.mark.parametrize("idle_seconds", some_quick([0, 3600], every=2))
@pytest.mark.parametrize("error_seconds", [0, 10**7, -(10**7)])
def test_the_times_of_a_commands_task_need_no_right_leader(copy, error_seconds, idle_seconds):
    copy.put(b"sets the clock")
    copy.wait(idle_seconds)
    copy.leader_error_ns = error_seconds * 10**9
    copy.run(Shop.order)
    copy.restart()
    copy.run(ClusterState.poll_clocks, "n1", copy.now_ns + copy.leader_error_ns)
    for host in ("n2", "n3"):
        copy.run(ClusterState.report_clock, host, copy.now_ns, copy.now_ns, False)
    copy.wait(59)
    assert copy.figures("task/mail").delayed == 1
    copy.wait(2)
    assert copy.figures("task/mail").waiting == 1
    copy.wait(30)
    assert "task/mail" not in copy.state.message_queues


@pytest.mark.parametrize("delay", [0, 7])
@pytest.mark.parametrize(("expires", "left"), [(None, 1), (60, 0)])
def test_a_merged_message_lasts_as_long_as_the_new_one_would(copy, delay, expires, left):
    first = copy.put(b"", key="k", delay=delay, expires=5)
    copy.wait(4)
    assert copy.put(b"", key="k", expires=expires) == copy.put(b"", key="k", expires=1) == first
    copy.wait(59)
    assert copy.figures().waiting == 1
    copy.wait(2)
    assert len(copy.state.message_queues) == left


def test_the_end_of_a_consumer_that_was_stopping_is_no_loss(copy):
    copy.put(b"long")
    for _ in range(9):
        copy.join("x", 1)
        copy.work("x", wish=({}, 0))
        copy.lose("x")
    assert (copy.figures().waiting, copy.figures().dead) == (1, 0)


@pytest.mark.parametrize(("limit", "value"), [("DEAD_MAX", 5), ("DEAD_BYTES_MAX", 2000)])
def test_the_queue_with_the_most_dead_letters_drops_them(copy, monkeypatch, limit, value):
    monkeypatch.setattr(records, limit, value)
    copy.join("x", 1, ["billing", "q"])
    for queue in ["billing", *"q" * 9, "billing"]:
        copy.put(b"", queue)
        copy.settle("x", "dead")
    assert (copy.figures("billing").dead, copy.figures().dead, copy.figures().expired) == (2, 3, 6)


def test_a_full_queue_has_as_much_room_again_for_accepted_work(copy):
    copy.ask(calls.set_limit("q", records.MESSAGE_COST_BYTES))
    copy.put(b"")
    with pytest.raises(QueueFullError):
        copy.put(b"")
    copy.put(b"", is_follow_up=True)
    with pytest.raises(QueueFullError):
        copy.put(b"", is_follow_up=True)


@pytest.mark.parametrize(("delivery_error", "message_error"), [(1, 0), (0, 1)])
def test_a_consumer_that_has_read_a_differing_copy_is_removed(copy, delivery_error, message_error):
    number = copy.put(b"true")
    copy.join("x", 1)
    end = copy.consumer("x").last + delivery_error, number + message_error, "done", 0, ""
    assert copy.work("x", end) is None
    assert (copy.figures().waiting, copy.figures().done, copy.state.consumers) == (1, 0, {})


def test_any_text_is_a_key(copy):
    keys = ["", "\0", "\ud800", "k" * 5000, "k" * 5001, 7, UUID(int=7)]
    for _ in range(2):
        assert [copy.put(b"", key=key) for key in keys] == [1, 2, 3, 4, 5, 6, 7]


def test_no_message_is_handed_out_after_very_many_have_expired(copy, monkeypatch):
    monkeypatch.setattr(dispatch, "REMOVALS_MAX", 2)
    for _ in range(20):
        copy.put(b"expired", expires=5)
    copy.put(b"alive")
    copy.now_ns += 10**10
    copy.join("x", 99)
    copy.wait(0)
    assert copy.held("x") == [b"alive"]


def test_a_commands_message_that_is_too_large_is_a_dead_letter(copy):
    copy.run(Shop.export)
    assert (check(copy.state), copy.figures("task/mail").dead) == (set(), 1)


def test_deliveries_have_numbers_of_63_bits_after_a_restore(copy):
    copy.index = 8 * 10**15  # the time in microseconds, in two hundred years
    copy.join("x", 1)
    copy.put(b"a")
    copy.settle("x")
    assert copy.figures().done == 1


def could_get_more(state, consumer, queue):
    waiting = queue.waiting.values()
    if state._active_version < records.ENDINGS_SINCE:
        lanes = {records.LANE_BY_LOSSES[message.losses] for message in waiting}
        return consumer.has_room and lanes & set(open_lanes(consumer))
    return consumer.has_room and not consumer.held and any(not message.label for message in waiting)


def check(state):
    """Assert that no consumer could get another message, and return the live messages' numbers."""
    check_queues(state)
    for name, queue in state.message_queues.items():
        free = [*queue.waiting.values(), *queue.delayed.values()]
        wanting = [one for one in state.consumers.values() if name in one.queues]
        assert all(one.due_ns > state.clock_ns for one in queue.delayed.values())
        assert not any(0 < one.expires_ns <= state.clock_ns for one in free)
        if not 0 < queue.held_max <= queue.held:
            assert not any(could_get_more(state, consumer, queue) for consumer in wanting)
    return {one.number for messages in state._list_message_maps() for one in messages.values()}


def play(copy, seed, *, restarts=False, updates=False):
    """Apply random commands, and return a checksum of who has held what after each."""
    rng = random.Random(seed)
    owed = set()
    checksum = 0
    for step in range(400):
        name, queue, choice = rng.choice("xyz"), rng.choice("qr"), rng.random()
        wanted = rng.sample("qr", rng.randrange(3))
        if choice < 0.3:
            options = {"priority": rng.randrange(3), "delay": rng.choice([0, 0, 3])}
            if rng.random() < 0.2:
                copy.put(b"", "r", expires=rng.randrange(5), key=rng.choice([None, "a"]), **options)
            else:
                owed.add(copy.put(b"", queue, key=rng.choice([None, "a", "b"]), **options))
        elif choice < 0.4:
            copy.wait(1)
        elif choice < 0.43:
            copy.ask(calls.revive(queue))
        elif f"consumer/{name}" not in copy.state.consumers:
            copy.join(name, rng.randrange(4), wanted, rng.choice([0, 0, 2]))
        elif choice < 0.65:
            copy.lose(name)
            for other in list(copy.state.consumers):
                copy.work(other.removeprefix("consumer/"))
        elif choice < 0.68:
            copy.work(name, leaves=True)
        elif choice < 0.76:
            copy.work(name, wish=(dict.fromkeys(wanted, 0), rng.randrange(4)), fetches=[queue])
        elif updates and (held := list(copy.consumer(name).held.values())):
            position = rng.randrange(len(held))
            event = rng.choice(get_args(Event))
            owed -= {held[position].number} if event == "done" else set()
            copy.end(name, event, position, pause_ns=10**9, label=rng.choice([b"a", b"b"]))
            copy.update(name, concurrency=rng.randrange(3), takes_reports=name == "x")
        elif held := copy.consumer(name).held:
            number, ending = rng.choice(list(held)), rng.choice(["done", "retry", "return", "dead"])
            owed -= {held[number].number} if ending == "done" else set()
            copy.work(name, (number, ending, rng.choice([0, 10**9]), ""))
        assert owed <= check(copy.state) | set(copy.state.dead_letters)
        holders = [
            (owner, delivery, message.number, message.losses, message.attempts, message.error)
            for owner, consumer in copy.state.consumers.items()
            for delivery, message in consumer.held.items()
        ]
        figures = [copy.figures(name) for name in copy.state.message_queues]
        checksum = crc32(
            repr((holders, [(row.failures, row.dead) for row in figures])).encode(), checksum
        )
        if restarts and step % 50 == 0:
            copy.restart()
    return checksum


@pytest.mark.parametrize("seed", some_quick(range(6), every=6))
def test_random_commands_lose_no_message_leave_none_waiting_and_survive_restarts(seed):
    steady = QueueCopy()
    restarted = QueueCopy()
    assert play(steady, seed, updates=True) == play(restarted, seed, restarts=True, updates=True)
    assert vars(steady.state) == vars(restarted.state)


CHECKSUMS_OF_0_6 = [1193767074, 204306876, 589177653, 611730951, 3752863560, 638749948]


@pytest.mark.parametrize("seed", some_quick(range(6), every=6))
def test_earlier_entries_replay_as_in_release_0_6_and_all_ends_after_the_upgrade(seed):
    copy = QueueCopy(version=9)
    assert play(copy, seed) == CHECKSUMS_OF_0_6[seed]
    copy.upgrade()
    play(copy, seed, updates=True)
    for owner in list(copy.state.consumers):
        copy.lose(owner.removeprefix("consumer/"))
    copy.wait(9)
    copy.start("last", 4, "qr", takes_reports=True)
    while copy.held("last"):
        copy.end("last")
    assert copy.state.queued_bytes == 0
