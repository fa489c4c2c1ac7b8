"""A Celery task keeps its time, however long its sending waits."""

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
from kombu import pools

from harness.queues import celery_results
from harness.queues.celery_results import app_with
from harness.queues.slow_sending import hold_first_message, record_delays
from rafthttp.contrib.celery import messages, publishing
from rafthttp.features.locks.claims import read_clock

member = celery_results.member


@pytest.fixture
def app(member):
    with app_with("disabled", broker_url="rafthttp://") as app:
        app.send_task("first")
        yield app
    pools.reset()


@pytest.mark.parametrize("protocol", [1, 2])
@pytest.mark.parametrize("way", ["countdown", "eta", "retry"])
def test_a_task_that_reaches_the_log_late_keeps_its_time(app, monkeypatch, way, protocol):
    app.conf.task_protocol = protocol

    @app.task(name="work", shared=False)
    def task():
        pass

    delays = hold_first_message(monkeypatch, 400)
    if way == "countdown":
        task.apply_async(countdown=1000)
    elif way == "eta":
        task.apply_async(eta=datetime.now(UTC) + timedelta(seconds=1000))
    else:
        task.push_request(id="first", called_directly=False, args=(), kwargs={})
        task.retry(countdown=1000, throw=False)
        task.pop_request()
    assert delays == [pytest.approx(570, abs=30)]


@pytest.mark.slow
def test_a_task_that_waits_in_the_outbox_keeps_its_time(app, monkeypatch):
    outbox = []
    main_process = SimpleNamespace(event_exchange="celeryev", store=outbox.append)
    with monkeypatch.context() as patch:
        patch.setattr(publishing, "find_main_process", lambda: main_process)
        patch.setattr(publishing, "is_continuing", lambda: True)
        patch.setattr(messages, "read_clock", lambda: read_clock() - 400)
        app.send_task("work", countdown=1000)
    delays = record_delays(monkeypatch)
    (send,) = outbox
    send()
    assert delays == [pytest.approx(570, abs=30)]
