"""With `rpc://`, a consumer that nobody reads holds no reply."""

import pytest
from celery.app.task import Context
from celery.exceptions import TimeoutError as ResultTimeoutError
from kombu import pools

from harness.queues import celery_results
from harness.queues.celery_results import app_with
from harness.waiting import TIMEOUT_SECONDS, wait_until
from rafthttp.contrib.celery import reply_consumer
from rafthttp.features.queues import calls

member = celery_results.member


@pytest.fixture
def app(member):
    with app_with("rpc://", broker_url="rafthttp://") as app:
        yield app
        app.backend.result_consumer.stop()
    pools.reset()


def answered(app, task_id, backend=None):
    request = Context(reply_to=app.thread_oid, correlation_id=task_id)
    app.backend.mark_as_done(task_id, task_id, request)
    return app.AsyncResult(task_id, backend=backend)


def figures(app):
    with app.connection_for_read() as connection:
        found = connection.transport.cluster.ask(calls.read_stats(f"celery/{app.thread_oid}"))
    return [(queue.waiting, queue.held, queue.consumers) for queue in found]


@pytest.fixture
def lingering(monkeypatch):
    monkeypatch.setattr(reply_consumer, "_LINGER_SECONDS", 3600)


@pytest.mark.slow
def test_a_poll_finds_the_replies_from_before_and_after_a_get(app, lingering):
    first = answered(app, "first")
    before = answered(app, "before")
    assert first.get(timeout=TIMEOUT_SECONDS) == "first"
    assert before.state == "SUCCESS"
    assert answered(app, "second").get(timeout=TIMEOUT_SECONDS) == "second"
    assert answered(app, "after").state == "SUCCESS"


@pytest.mark.slow
def test_a_new_back_end_with_the_same_queue_gets_its_reply(app, lingering):
    assert answered(app, "first").get(timeout=TIMEOUT_SECONDS) == "first"
    of_new_thread = type(app.backend)(app)
    assert answered(app, "second", of_new_thread).get(timeout=TIMEOUT_SECONDS) == "second"
    of_new_thread.result_consumer.stop()


@pytest.mark.slow
def test_after_a_get_or_its_timeout_the_consumer_ends_so_that_replies_can_expire(app):
    assert answered(app, "first").get(timeout=TIMEOUT_SECONDS) == "first"
    unread = answered(app, "unread")
    wait_until(lambda: figures(app) == [(1, 0, 0)])
    assert unread.get(timeout=TIMEOUT_SECONDS) == "unread"
    with pytest.raises(ResultTimeoutError):
        app.AsyncResult("never").get(timeout=0.01, interval=0.01)
    queue = f"celery/{app.thread_oid}"
    wait_until(lambda: not figures(app) and queue not in reply_consumer._consumers)


def test_a_join_gets_more_replies_than_one_prefetch(app, monkeypatch):
    monkeypatch.setattr(reply_consumer, "_PREFETCH", 2)
    results = app.ResultSet([answered(app, task_id) for task_id in "abcde"])
    assert results.get(timeout=TIMEOUT_SECONDS) == list("abcde")


@pytest.mark.slow
def test_polling_a_running_task_makes_no_dead_letter_of_its_state(member):
    options = {"broker_url": "rafthttp://", "broker_transport_options": {"deliveries_max": 2}}
    with app_with("rpc://", **options) as app:
        request = Context(reply_to=app.thread_oid, correlation_id="id")
        app.backend.store_result("id", None, "STARTED", request=request)
        assert [app.AsyncResult("id").state for _ in range(4)] == ["STARTED"] * 4
        wait_until(lambda: figures(app) == [(1, 0, 0)])
    pools.reset()
