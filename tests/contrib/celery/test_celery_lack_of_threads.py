"""A worker outlives a lack of threads, and then does the work that has waited."""

import threading
from unittest.mock import Mock, patch

from rafthttp.contrib.celery.main_process import MainProcess
from rafthttp.contrib.celery.outbox import Outbox
from rafthttp.contrib.celery.step import WorkerStep


def no_threads():
    error = RuntimeError("can't start new thread")
    return patch.object(threading.Thread, "start", side_effect=error)


def test_a_stop_gives_up_without_threads_and_makes_the_calls_with_them(caplog):
    made = []
    outbox = Outbox("a result")
    with no_threads():
        outbox.add(lambda: made.append("result"))
        outbox.add(lambda: made.append("ack"))
        outbox.wait_unless_failing(0, lambda: False)
    assert not made
    assert caplog.text.count("can't start new thread") == 1
    outbox.wait_unless_failing(60, lambda: False)
    assert made == ["result", "ack"]


def test_the_timer_of_an_idle_worker_takes_up_events_and_dead_letters(monkeypatch):
    consumer = Mock()
    main = MainProcess(consumer.app)
    monkeypatch.setattr("rafthttp.contrib.celery.step.find_main_process", lambda: main)
    monkeypatch.setattr("rafthttp.contrib.celery.step.worker_shutting_down", Mock())
    step = WorkerStep(consumer)
    step.start(consumer)
    sent = threading.Event()
    settled = threading.Event()
    with no_threads():
        main.send_event(sent.set, "task.failed")
        step.take_report(Mock(is_lost=True, settle=lambda _: settled.set()))
    _, tick = consumer.timer.call_repeatedly.call_args.args
    tick()
    assert sent.wait(60)
    assert settled.wait(60)
