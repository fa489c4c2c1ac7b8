"""Only the ack of a task that has already run may wait for others, without any worker."""

import time

import pytest
from celery.worker import state
from celery.worker.request import Request
from kombu import pools

from harness.queues import celery_results
from harness.queues.celery_results import app_with
from rafthttp.contrib.celery.request import RequestMixin
from rafthttp.features.queues.consumer import QueueConsumer

member = celery_results.member


class WorkerRequest(RequestMixin, Request):
    pass


@pytest.fixture
def app(member):
    with app_with("disabled", broker_url="rafthttp://") as app:
        yield app
    pools.reset()
    state.reset_state()


@pytest.mark.slow
@pytest.mark.parametrize("acks_late", [False, True])
def test_an_ack_may_wait_only_with_acks_late(app, monkeypatch, acks_late):
    late_acks = []
    monkeypatch.setattr(QueueConsumer, "ack_late", lambda _, number: late_acks.append(number))

    @app.task(name="work", shared=False, acks_late=acks_late)
    def work():
        pass

    work.delay()
    with app.connection_for_read() as connection:
        message = connection.default_channel.basic_get("celery")
        request = WorkerRequest(message, app=app, on_ack=lambda *_: message.ack())
        request.on_accepted(1, time.monotonic())
        request.on_success((False, "result", 0.0))
        assert message.acknowledged
    assert late_acks == ([message.delivery.number] if acks_late else [])
