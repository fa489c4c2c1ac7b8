"""The benchmark of the queues runs."""

import pytest

from bench.figures import queues


@pytest.mark.parametrize(("waiting", "consumers"), [(30, 1), (0, 10)])
def test_each_measured_message_is_handed_out(waiting, consumers):
    hand_outs = queues.HandOuts(waiting, consumers)
    assert hand_outs.microseconds(25) > 0
    queue = hand_outs._state.message_queues["q"]
    assert (queue.done, len(queue.waiting) + queue.held) == (25, waiting)
