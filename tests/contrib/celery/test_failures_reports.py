"""Reports of dead letters, with a real member. The tests take the messages as a worker does."""

import asyncio
from types import SimpleNamespace

import pytest
from kombu import pools
from kombu.exceptions import OperationalError

from harness.queues import celery_results
from harness.queues.celery_results import app_with
from harness.waiting import wait_until
from rafthttp.contrib.celery.failures import fail_dead_letter

member = celery_results.member


@pytest.fixture
def app(member):
    with app_with(broker_url="rafthttp://", result_extended=True) as app:
        app.alarms = []

        @app.task(name="alarm", shared=False)
        def alarm(_request, error, _traceback):
            app.alarms.append(error)

        yield app
    pools.reset()


@pytest.fixture
def take_report(app):
    """Return a function that rejects all tasks, and returns the first report."""

    def poll():
        message = channel.basic_get("celery")
        if message is None or message.delivery.is_report:
            return message
        message.reject()
        return None

    with app.connection_for_read() as connection:
        channel = connection.default_channel
        channel.worker = SimpleNamespace(concurrency=1, tasks_in_pool=0, is_stop_requested=False)
        channel.basic_consume("celery", False, None, "worker")
        yield lambda: wait_until(poll)


@pytest.mark.slow
@pytest.mark.parametrize("place", ["headers", "kwargs"])
@pytest.mark.parametrize("kind", ["decimal", "datetime", "unregistered"])
def test_a_value_that_cannot_be_decoded_fails_its_chain(app, take_report, place, kind):
    values = {"price": {"__type__": kind, "__value__": "1,5"}}
    first = app.signature("work", **{place: values}).on_error(app.signature("alarm"))
    result = (first | app.signature("work")).delay()
    fail_dead_letter(app, take_report())
    assert (result.parent.state, result.state, len(app.alarms)) == ("FAILURE", "FAILURE", 1)


@pytest.mark.parametrize("fault", [ValueError, SystemExit, asyncio.CancelledError])
def test_an_error_callback_that_raises_does_not_repeat_a_report(app, take_report, fault):
    @app.task(shared=False)
    def broken(_request, _error, _traceback):
        raise fault

    app.send_task("work", link_error=[broken.s(), app.signature("alarm")])
    fail_dead_letter(app, take_report())
    assert len(app.alarms) == 1


@pytest.mark.slow
def test_an_error_callback_that_cannot_be_sent_has_three_attempts(app, take_report):
    def refuse(*_, **__):
        raise OperationalError("refused")

    app.send_task("work", link_error=[app.signature("elsewhere"), app.signature("alarm")])
    app.send_task = refuse
    for _ in range(2):
        report = take_report()
        with pytest.raises(OperationalError):
            fail_dead_letter(app, report)
        report.requeue()
    fail_dead_letter(app, take_report())
    assert len(app.alarms) == 3
