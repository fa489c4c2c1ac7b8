"""The benchmarks of Celery measure what Celery really does."""

import sys
from contextlib import ExitStack
from functools import partial

import pytest
from celery.app.trace import trace_task
from kombu import pools

from bench.figures import celery_cost
from bench.peers import capacity_members
from bench.peers.standalone_members import TODAY
from harness.queues import celery_results
from harness.queues.celery_results import app_with
from harness.waiting import TIMEOUT_SECONDS
from rafthttp.features.cache.operations import UseCache
from rafthttp.features.cache.requests import CacheRequest
from rafthttp.features.queues.operations import Receive, Update, UseQueues

member = celery_results.member


@pytest.fixture
def operations(monkeypatch):
    """The operation of each request of a feature that this process sends."""
    sent = []

    def note(build_request, call, request_id):
        sent.append(call.operation)
        return build_request(call, request_id)

    for kind in (UseCache, UseQueues):
        monkeypatch.setattr(kind, "of", partial(note, kind.of))
    return sent


def name_calls(operations):
    """Return the names in their order, without the polls and renewals, which depend on the time."""
    return [
        type(operation).__name__
        for operation in operations
        if type(operation) is not Receive
        if type(operation) is not Update or operation.settled
    ]


def run_real_task(operations):
    with app_with(broker_url="rafthttp://") as app, app.connection_for_read() as connection:

        @app.task(name="echo", shared=False, acks_late=True)
        def echo():
            return "result"

        def run(message):
            trace_task(echo, message.headers["id"], (), {}, {"id": message.headers["id"]}, app=app)
            message.ack()

        channel = connection.default_channel
        channel.basic_consume("celery", False, run, "worker")
        for _ in range(2):  # the first task also declares its queue
            operations.clear()
            echo.delay()
            connection.drain_events(timeout=TIMEOUT_SECONDS)
            channel._consumer.flush()
        sent = operations.copy()
    pools.reset()
    return sent


def run_modelled_task(operations, member):
    class Task(capacity_members.CALLERS["task"]):
        def _use(self, call):
            yield from ()
            if isinstance(call, CacheRequest):
                return member.cache.internals.run(call)
            return member.internals.ask(call)

    task = Task()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(capacity_members._SessionCaller, "prepare", lambda _: iter(()))
        list(task.prepare())  # the client has a session of its own
    operations.clear()
    list(task.operate())
    return operations.copy()


@pytest.mark.slow
def test_the_modelled_task_makes_the_calls_of_a_real_one(member, operations):
    real = run_real_task(operations)
    modelled = run_modelled_task(operations, member)
    assert name_calls(modelled) == name_calls(real) == ["PutRevocable", "Exchange", "Update"]
    assert set(map(type, modelled)) == {Receive, *map(type, real)}


@pytest.mark.wide
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has the clock of another process")
def test_a_round_with_real_workers_measures_each_load(tmp_path):
    with ExitStack() as stack:
        values = celery_cost.start_version(stack, tmp_path, TODAY, 20)()
    assert {load for load, value in values.items() if value > 0} == {
        "drain",
        "flow",
        "lone",
        "rate",
    }
