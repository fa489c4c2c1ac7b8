"""The benchmark of the queues runs."""

import os
import sys
from contextlib import ExitStack

import pytest

from bench.figures import queues
from bench.peers import rabbitmq
from bench.peers.base import MissingPeerError
from harness.processes.program import Program

_ROUNDS = {
    queues.OURS: {
        "leader": [queues.Round(1000, 1, 3000, 2)],
        "follower": [queues.Round(500, 2, 1000, 3)],
    },
    "RabbitMQ": {
        "leader": [queues.Round(800, 1.25, 1500, 4)],
        "follower": [queues.Round(625, 1.6, 1000, 4)],
    },
    "Redis": {"leader": [queues.Round(2000, 0.5, 500, 1)]},
}


@pytest.mark.parametrize(("waiting", "consumers"), [(30, 1), (0, 10)])
def test_each_measured_message_is_handed_out(waiting, consumers):
    hand_outs = queues.HandOuts(waiting, consumers)
    assert hand_outs.microseconds(25) > 0
    queue = hand_outs._state.message_queues["q"]
    assert (queue.done, len(queue.waiting) + queue.held) == (25, waiting)


def test_the_table_compares_each_role_with_the_same_role_of_a_peer():
    heads, enqueues, *_ = queues.make_table(_ROUNDS)
    assert dict(zip(heads[1:], enqueues[1:], strict=True)) == {
        "raft-http": "1,000 / 500 a second",
        "RabbitMQ": "800 / 625 a second",
        "Redis": "2,000 a second",
        "times RabbitMQ": "1.25 / 0.80",
        "times Redis": "0.50 / 0.25",
    }


def test_the_time_of_an_enqueue_is_reported_with_and_without_peers():
    row = queues.make_call_row(_ROUNDS)
    assert [float(cell) for cell in row[1:]] == [1, 2, 0.5]
    assert queues.make_call_row({queues.OURS: _ROUNDS[queues.OURS]})[:3] == row[:3]


def test_a_low_rate_and_a_long_time_miss_their_goals():
    missed = [line for line in queues.compare_with_peers(_ROUNDS) if line.met is False]
    assert [(line.goal, *line.data["ratios"]) for line in missed] == [
        (">= 1 times", 0.8),
        (">= 1.5 times", 1),
        (">= 0.35 times", 0.25),
        ("<= 2 times", 3),
    ]


def test_a_missing_rabbitmq_is_named(monkeypatch, tmp_path):
    monkeypatch.setattr(rabbitmq, "PROGRAMS", tmp_path)
    with ExitStack() as stack, pytest.raises(MissingPeerError, match="rabbitmq-server"):
        rabbitmq.RabbitMQ(stack, tmp_path / "rabbitmq", "celery")


@pytest.mark.parametrize(
    "fault", [{"type": "classic"}, {"online": rabbitmq.NODES[:2]}, {"leader": rabbitmq.NODES[1]}]
)
def test_only_a_quorum_queue_with_three_replicas_is_measured(fault):
    queue = {"type": "quorum", "online": rabbitmq.NODES[::-1], "leader": rabbitmq.NODES[0]}
    rabbitmq.check_replicas(queue)
    with pytest.raises(RuntimeError, match="expected a quorum queue"):
        rabbitmq.check_replicas(queue | fault)


@pytest.mark.wide
@pytest.mark.parametrize("scheme", ["rafthttp", "amqp", "redis"])
def test_only_our_broker_runs_our_signal_handlers(scheme):
    program = (
        "from bench.peers.queue_app import app\n"
        "from celery.signals import task_prerun\n"
        "app.connection_for_read().get_transport_cls()\n"  # this does not connect
        "print(task_prerun.has_listeners())"
    )
    variables = {**os.environ, "QUEUE_BROKER": f"{scheme}://127.0.0.1:1"}
    output = Program.check_output([sys.executable, "-c", program], env=variables, text=True)
    assert output.strip() == str(scheme == "rafthttp")


@pytest.mark.wide
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has the clock of another process")
def test_a_round_with_a_real_worker_has_the_processor_time_of_the_busiest_member(tmp_path):
    with ExitStack() as stack:
        measured = queues.start_members(stack, tmp_path)["leader"].round(40)
    assert measured.processor_us > 0
