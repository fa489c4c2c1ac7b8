"""Tasks and broadcasts on simulated whole servers, and that each check can fail."""

from dataclasses import replace

import pytest

from harness.runs.search import first_failure, run_until_seen
from harness.server_simulator.cache import CLOCKS
from harness.server_simulator.queues import simulate_queues
from rafthttp.features.queues import consumer, suspects
from rafthttp.features.queues.dispatch import Dispatcher
from rafthttp.features.queues.settlements import Settler
from rafthttp.features.queues.state import QueueState
from rafthttp.features.queues.subscription import _SubscriberInbox

pytestmark = pytest.mark.slow


@pytest.mark.wide
def test_faults_break_no_promise_of_tasks_or_broadcasts():
    run_until_seen(
        lambda seed: simulate_queues(seed, "right") + simulate_queues(seed, "jumping"),
        ("retry", "repetition", "broadcast", "gap"),
    )


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(1, 25))
@pytest.mark.parametrize("clock", CLOCKS)
def test_no_seed_breaks_a_promise_of_tasks_or_broadcasts(clock, seed):
    assert simulate_queues(seed, clock)["repetition"]


def drop_what_a_lost_consumer_held(patch):
    lose = Settler._recover_deliveries

    def lose_and_drop(state, one, is_stopping):
        for number, message in list(one.held.items()):
            if b"task" in message.body:
                queue = state.message_queues[message.queue]
                state._remove_delivery(queue, one, number)
                state._discard_message(queue, message)
        return lose(state, one, is_stopping)

    patch.setattr(Settler, "_recover_deliveries", lose_and_drop)


def rely_on_a_lease_for_too_long(patch):
    patch.setattr(consumer, "RELIED_ON", 2.0)


def refuse_some_tasks_of_commands(patch):
    put = QueueState._put_message

    def put_some(state, one, now_ns, *, may_refuse, **options):
        is_dropped = not may_refuse and b"beside 7" in one.body
        return 0 if is_dropped else put(state, one, now_ns, may_refuse=may_refuse, **options)

    patch.setattr(QueueState, "_put_message", put_some)


def ignore_delays(patch):
    admit = Dispatcher._add_message
    patch.setattr(
        Dispatcher,
        "_add_message",
        lambda state, one, now: admit(state, replace(one, due_ns=0), now),
    )


def blame_suspects_that_share_a_consumer(patch):
    patch.setattr(suspects, "is_guilty", lambda _consumer, losses: losses >= 2)


def pass_broadcasts_on_twice(patch):
    put = _SubscriberInbox.put
    patch.setattr(_SubscriberInbox, "put", lambda *given: (put(*given), put(*given)))


def renew_too_often(patch):
    patch.setattr(consumer, "RENEWALS", 9)


def hide_gaps(patch):
    put = _SubscriberInbox.put
    patch.setattr(
        _SubscriberInbox, "put", lambda inbox, index, body: body and put(inbox, index, body)
    )


@pytest.mark.wide
@pytest.mark.parametrize(
    ("plant", "rule"),
    [
        (drop_what_a_lost_consumer_held, "lost"),
        (rely_on_a_lease_for_too_long, "lease"),
        (refuse_some_tasks_of_commands, "together"),
        (ignore_delays, "early"),
        (blame_suspects_that_share_a_consumer, "dead letters"),
        (pass_broadcasts_on_twice, "order"),
        (hide_gaps, "gap"),
        (renew_too_often, "idle"),
    ],
)
def test_a_planted_bug_of_the_queues_is_found(monkeypatch, plant, rule):
    plant(monkeypatch)
    assert first_failure(
        lambda seed: simulate_queues(seed, "right", ("kill",)), f"InvariantError: {rule}:"
    )
