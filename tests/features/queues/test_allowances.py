"""Due and delayed messages each have their own room, and together stay bounded."""

import random
from contextlib import suppress

import pytest

from harness.queues.queue_copy import QueueCopy
from harness.suite.sizes import some_quick
from rafthttp import QueueFullError, StateMachine, command
from rafthttp.features.queues import calls, records

LIMIT = 3 * records.MESSAGE_COST_BYTES
in_one_queue_and_in_all = pytest.mark.parametrize("scope", ["q", None])


class Shop(StateMachine):
    @command
    def remind(self, delay: int) -> None:
        self.enqueue("mail", delay=delay, expires=90)


def limited(scope, **options):
    copy = QueueCopy(Shop, **options)
    copy.ask(calls.set_limit(scope, LIMIT))
    return copy


def fill(copy, queue="q", **options):
    """Return how many messages the queue takes."""
    for count in range(100):
        try:
            copy.put(b"", queue, **options)
        except QueueFullError:
            return count
    pytest.fail("the queue has no limit")


def refusal(copy, body=b"", queue="q", **options):
    with pytest.raises(QueueFullError) as raised:
        copy.put(body, queue, **options)
    return str(raised.value)


@in_one_queue_and_in_all
@pytest.mark.parametrize("delays", [(0, 60), (60, 0)])
def test_neither_kind_takes_the_room_of_the_other_even_if_tasks_send_it(scope, delays):
    copy = limited(scope)
    for delay in delays:
        assert fill(copy, delay=delay) == 3
        assert fill(copy, delay=delay, is_follow_up=True) == 3


@in_one_queue_and_in_all
def test_messages_become_due_and_are_retried_in_a_full_queue(scope):
    copy = limited(scope)
    assert fill(copy) + fill(copy, delay=60) == 6
    copy.join("x", 3)
    copy.put(b"", delay=60, is_follow_up=True, length_max=records.UNLIMITED)  # as Celery retries
    copy.settle("x", "retry", pause=60)
    assert copy.figures().delayed == 7
    copy.wait(60)
    assert (copy.figures().held, copy.figures().waiting, copy.state.delayed_bytes) == (3, 4, 0)


@in_one_queue_and_in_all
def test_messages_that_keep_becoming_due_stay_bounded(scope):
    copy = limited(scope)
    for accepted in (3, 3, 3, 0):
        assert fill(copy, delay=1) == accepted
        copy.wait(1)
    assert "Due messages take 3,600 bytes" in refusal(copy, delay=1)


@in_one_queue_and_in_all
def test_messages_that_keep_failing_stay_bounded(scope):
    copy = limited(scope)
    copy.join("x", 9)
    for accepted in (3, 3, 3, 0):
        assert fill(copy) == accepted
        copy.settle("x", "retry", pause=60)
    assert "Delayed messages take 3,600 bytes" in refusal(copy)


def test_a_commands_delayed_messages_leave_room_for_due_ones():
    copy = limited("task/mail")
    for _ in range(4):
        copy.run(Shop.remind, 60)
    assert (fill(copy, "task/mail", delay=60), fill(copy, "task/mail")) == (0, 3)


def test_a_schedule_and_a_revival_use_the_allowance_of_their_kind():
    copy = limited("q")
    copy.ask(calls.declare_schedule("beat", {"entry": 0}))
    puts = [calls.put("q", b"", delay=delay).operation for delay in [60, 0] * 3]
    assert copy.ask(calls.send_run("beat", "entry", 0, 1, puts))
    copy.join("x", 9)
    copy.settle("x", "dead")
    with pytest.raises(QueueFullError, match=r"Delayed messages.*Dead letters do not count"):
        copy.ask(calls.send_run("beat", "entry", 1, 2, puts[:1]))
    assert copy.ask(calls.revive("q")) == 3


@pytest.mark.slow
def test_stored_messages_get_their_allowance_at_the_activation():
    copy = limited("q", version=records.FULL_QUEUES_SINCE - 1)
    assert fill(copy, delay=60) == 3
    assert refusal(copy) == (
        "nothing was added to the queue q: 400 more bytes would exceed its limit of 1,200 bytes."
        " Start consumers, or raise the limit with `rafthttp queue limit`"
    )
    assert copy.ask(calls.set_limit("q", LIMIT)) is None
    copy.restart()
    copy.upgrade()
    assert (copy.figures().delayed, fill(copy, delay=60), fill(copy)) == (3, 0, 3)


def test_a_refusal_says_what_fills_the_queue_and_what_helps():
    copy = limited("q")
    assert "even for an empty queue" in refusal(copy, bytes(LIMIT))
    fill(copy)
    assert "(3 waiting, 0 running, 0 delayed). Start consumers, or raise" in refusal(copy)
    copy.join("x", 1)
    assert "(2 waiting, 1 running, 0 delayed). Start more consumers" in refusal(copy)
    copy.join("y", 2)
    assert "(0 waiting, 3 running, 0 delayed). Let the running ones finish" in refusal(copy)
    fill(copy, delay=60)
    assert "3 delayed). Delay fewer messages" in refusal(copy, delay=60)


def test_a_refusal_by_all_queues_names_the_queue_with_the_most_of_that_kind():
    copy = limited(None)
    copy.put(b"", "small")
    fill(copy, "now\n")
    fill(copy, "later", delay=60)
    assert r"the most in the queue now\n (2 waiting" in refusal(copy)
    assert "the most in the queue later" in refusal(copy, delay=60)
    assert "raise the limit of all queues" in refusal(copy)


def recount(state, names):
    """Return the bytes of the due and of the delayed messages of some queues."""
    due = [message for consumer in state.consumers.values() for message in consumer.held.values()]
    delayed = []
    for queue in state.message_queues.values():
        due += queue.waiting.values()
        delayed += queue.delayed.values()
    return [
        sum(message.cost for message in messages if message.queue in names)
        for messages in (due, delayed)
    ]


def put_and_judge(copy, rng, name, names):
    copy.wait(0)  # or the put itself would make a message without a time due, after the recount
    delay = rng.choice([0, 0, 1, 5])
    factor = rng.choice([1, 2])
    body = bytes(rng.randrange(200))
    cost = records.MESSAGE_COST_BYTES + len(body)
    scopes = [(recount(copy.state, [name]), LIMIT), (recount(copy.state, names), LIMIT * 3 // 2)]
    fitted_before = all(sum(sizes) + cost <= factor * limit for sizes, limit in scopes)
    fits = all(
        sizes[delay > 0] + cost <= factor * limit and sum(sizes) + cost <= (factor + 2) * limit
        for sizes, limit in scopes
    )
    if copy.state._active_version < records.FULL_QUEUES_SINCE:
        fits = False
    options = {"delay": delay, "is_follow_up": factor == 2, "expires": rng.choice([None, None, 3])}
    letters = copy.state.dead_letters.values()
    dead_bytes = sum(letter.cost for letter in letters if letter.queue == name == "task/mail")
    if copy.state._active_version >= records.KEPT_LETTERS_SINCE and dead_bytes >= factor * LIMIT:
        assert "Revive them" in refusal(copy, body, name, **options)
    elif fits or fitted_before:
        copy.put(body, name, **options)
    else:
        refusal(copy, body, name, **options)


@pytest.mark.parametrize("seed", some_quick(range(8), every=8))
def test_random_commands_keep_the_accounts_and_refuse_only_what_does_not_fit(seed):
    rng = random.Random(seed)
    names = ["q", "task/mail"]
    copy = QueueCopy(Shop, version=records.FULL_QUEUES_SINCE - 1)
    copy.ask(calls.set_limit(None, LIMIT * 3 // 2))
    for name in names:
        copy.ask(calls.set_limit(name, LIMIT))
    copy.start("x", 2, names, takes_reports=True)
    activation = rng.randrange(20, 80)
    for step in range(300):
        name = rng.choice(names)
        choice = rng.random()
        if step == activation:
            copy.upgrade()
        elif step % 100 == 10:
            copy.restart()
        elif choice < 0.4:
            put_and_judge(copy, rng, name, names)
        elif choice < 0.45:
            with suppress(QueueFullError):
                copy.put(b"", name, key="key", delay=rng.randrange(3))
        elif choice < 0.5:
            copy.leader_error_ns = rng.choice([0, 10**16])  # then the message gets its time later
            copy.run(Shop.remind, rng.randrange(3))
            copy.leader_error_ns = 0
        elif choice < 0.6:
            copy.wait(1)
        elif choice < 0.65:
            copy.ask(calls.purge(name, dead=rng.random() < 0.3))
        elif choice < 0.72:
            with suppress(QueueFullError):
                copy.ask(calls.revive(name))
        elif choice < 0.75:
            copy.lose("x")
            copy.start("x", 2, names, takes_reports=True)
        elif copy.held("x"):
            copy.end("x", rng.choice(["done", "retry", "dead", "timeout"]), pause_ns=2 * 10**9)
        for scope in (*names, None):
            due, delayed = recount(copy.state, [scope] if scope else names)
            usage = copy.state.usage_of(scope)
            assert usage.size_bytes == due + delayed
            assert usage.delayed_bytes == (delayed if step >= activation else 0)


def test_a_stored_refusal_escapes_a_joiner_as_every_release_has():
    copy = QueueCopy()
    copy.ask(calls.set_limit(None, 400))
    copy.put(b"", "é\u200dé")
    with pytest.raises(QueueFullError) as refusal:
        copy.put(b"", "é\u200dé")
    assert str(refusal.value).count(r"the queue é\u200dé") == 2
