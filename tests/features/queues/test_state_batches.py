"""A batch adds its first messages as single calls would, and stops at a queue that is half full."""

import random

import pytest

from harness.queues.queue_copy import QueueCopy
from rafthttp import ConfigError
from rafthttp.features.queues import calls, operations, records
from rafthttp.features.queues.timely import join_puts

BODY = bytes(1000 - records.MESSAGE_COST_BYTES)


def add_batch(copy, *queues, **options):
    return copy.ask(join_puts([calls.put(queue, BODY, **options) for queue in queues]))


@pytest.mark.parametrize("seed", range(5))
def test_a_batch_leaves_the_same_queues_as_single_calls(seed):
    rng = random.Random(seed)
    puts = [
        calls.put(
            rng.choice("ab"),
            b"%d" % number,
            priority=rng.randrange(3),
            delay=rng.choice((0, 0, 60)),
            key=rng.choice((None, None, "é", "k")),
            revocation_id=rng.choice((None, str(number))),
        )
        for number in range(40)
    ]
    batch = operations.PutBatch([put.operation for put in puts])
    batched, single = QueueCopy(), QueueCopy()
    assert batched.ask(calls.QueueCall(batch, int)) == len(puts)
    for put in puts:
        single.ask(put)
    assert batched.state.message_queues == single.state.message_queues
    assert batched.state.timers == single.state.timers


@pytest.mark.parametrize("limited", ["q", None])
def test_a_batch_stops_once_half_of_an_allowance_is_used(limited):
    copy = QueueCopy()
    copy.ask(calls.set_limit(limited, 6000))
    assert add_batch(copy, *"qqqq", "other") == 3
    assert add_batch(copy, *"qq") == 0
    assert list(copy.state.message_queues) == ["q"]
    assert add_batch(copy, *"qqqq", delay=60) == 3
    assert copy.put(BODY) == 7


def test_a_batch_stops_before_a_message_that_is_refused():
    copy = QueueCopy()
    assert add_batch(copy, *"qqq", "other", length_max=2) == 2
    assert list(copy.state.message_queues) == ["q"]


def test_a_batch_has_a_limited_length():
    with pytest.raises(ConfigError, match="count of messages"):
        add_batch(QueueCopy(), *"q" * (operations.BATCH_LENGTH_MAX + 1))
