"""The failure of a dead letter, in the result back end of a real member."""

import pytest
from celery.app.task import Context
from celery.exceptions import TaskError

from harness.queues import celery_results
from harness.queues.celery_results import app_with
from rafthttp.contrib.celery.failures import fail_task
from rafthttp.features.cache.internals import CacheInternals

member = celery_results.member


@pytest.fixture
def app(member):
    app = app_with()
    app.alarms = []

    @app.task(name="alarm", shared=False)
    def alarm(_request, error, _traceback):
        app.alarms.append(error)

    return app


def request_of(app, **fields):
    return Context(id="a", task="work", args=[], errbacks=[app.signature("alarm")], **fields)


@pytest.mark.parametrize("earlier", [None, "STARTED"])
@pytest.mark.parametrize(("racing", "final"), [("SUCCESS", "SUCCESS"), ("PROGRESS", "FAILURE")])
def test_only_a_success_wins_a_race_with_a_report(app, monkeypatch, earlier, racing, final):
    if earlier:
        app.backend.store_result("a", None, earlier)
    exchange = CacheInternals.exchange
    records = [app.backend.encode({"status": racing, "result": 5}).encode()]

    def overtake(cache, key, *rest):
        if records:
            cache.run(cache.requests.store(key, records.pop(), None, True))
        exchange(cache, key, *rest)

    monkeypatch.setattr(CacheInternals, "exchange", overtake)
    fail_task(app, request_of(app), TaskError("dead"))
    assert (records, app.AsyncResult("a").state) == ([], final)
    assert bool(app.alarms) == (final == "FAILURE")


@pytest.mark.slow
def test_a_dead_letter_that_had_succeeded_completes_its_chord(app):
    sent = []
    app.send_task = lambda _name, args, *_, **__: sent.append(args[0])
    app.backend.set_chord_size("g", 1)
    app.backend.store_result("a", 5, "SUCCESS")
    fail_task(app, request_of(app, group="g", chord=app.signature("total")), TaskError("dead"))
    assert (sent, app.alarms) == ([[5]], [])


def test_a_report_keeps_the_error_that_the_task_has_stored(app):
    app.backend.mark_as_failure("a", KeyError("own"), "its traceback")
    fail_task(app, request_of(app), TaskError("dead"))
    result = app.AsyncResult("a")
    assert (repr(result.result), result.traceback) == ("KeyError('own')", "its traceback")
    assert repr(app.alarms) == "[KeyError('own')]"


def test_an_ignored_result_is_not_stored_but_its_error_callback_runs(app):
    @app.task(name="work", ignore_result=True, shared=False)
    def work():
        pass

    fail_task(app, request_of(app), TaskError("dead"))
    assert (app.AsyncResult("a").state, len(app.alarms)) == ("PENDING", 1)
