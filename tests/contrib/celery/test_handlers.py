"""Which errors of a signal handler stop a worker."""

from unittest.mock import Mock

import celery
import pytest
from celery.exceptions import SoftTimeLimitExceeded
from celery.signals import worker_shutdown
from celery.worker import state

from harness.queues.celery_results import app_with
from rafthttp.contrib.celery.handlers import run_handler, start_handler


def fail(sender, error):
    raise error


@pytest.fixture
def worker(monkeypatch):
    with app_with("disabled") as app:
        monkeypatch.setattr(celery, "current_app", app)
        monkeypatch.setattr(state, "should_stop", None)
        yield Mock(app=app, exitcode=0)


def test_an_error_at_the_start_ends_the_worker(worker):
    with pytest.raises(SystemExit, match=r"cannot adapt it with Celery 5.*KeyError"):
        start_handler(fail)(worker, error=KeyError())


def test_a_later_error_stops_the_worker_but_a_time_limit_does_not(worker):
    start_handler(lambda _: None)(worker)
    with pytest.raises(SoftTimeLimitExceeded):
        run_handler(fail)(None, error=SoftTimeLimitExceeded())
    assert state.should_stop is None
    run_handler(fail)(None, error=KeyError())
    assert state.should_stop == 1
    worker_shutdown.send(worker)
    assert worker.exitcode == 1


def test_an_error_outside_a_worker_is_left_to_celery(worker):
    with pytest.raises(KeyError):
        run_handler(fail)(None, error=KeyError())
    assert state.should_stop is None
