"""The outboxes of a worker's main process, with calls that wait as they do in an outage."""

import threading
from functools import partial

import pytest
from celery.app.task import Context
from celery.worker import state
from kombu import Exchange, pools

from harness.queues import celery_results
from harness.queues.celery_results import app_with
from harness.waiting import TIMEOUT_SECONDS, wait_until
from rafthttp import TimedOutError
from rafthttp.contrib.celery import main_process
from rafthttp.contrib.celery.follow_ups import continuing
from rafthttp.contrib.clients import AdapterCluster
from rafthttp.features.cache.handles import Cache
from rafthttp.features.queues import calls

member = celery_results.member


@pytest.fixture
def app(member, monkeypatch):
    monkeypatch.setattr(main_process, "_by_pid", {})
    with app_with(broker_url="rafthttp://") as app:
        main_process.become_main_process(app)
        yield app
        wait_until(lambda: "rafthttp-outbox" not in [each.name for each in threading.enumerate()])
    pools.reset()


@pytest.fixture
def recovery(app):
    yield (recovery := threading.Event())
    recovery.set()


@pytest.mark.slow
def test_a_message_is_acknowledged_only_after_its_revocation_is_stored(app, member, recovery):
    def count_held():
        return sum(queue.held for queue in member.internals.ask(calls.read_stats("celery/celery")))

    result = app.send_task("mail")
    with app.connection_for_read() as connection:
        message = connection.default_channel.basic_get("celery")
        main_process.store_in_background(recovery.wait)
        app.backend.mark_as_revoked(result.id)
        message.ack()
        assert connection.default_channel.basic_get("celery") is None  # sends any acknowledgement
        assert (result.state, count_held()) == ("PENDING", 1)
        recovery.set()
        wait_until(lambda: count_held() == 0)
        assert result.state == "REVOKED"


def test_a_new_connection_sends_replies_events_and_callbacks_later(app, recovery, monkeypatch):
    def ask_after_outage(caches, call):
        assert threading.current_thread().name == "rafthttp-outbox"
        assert recovery.wait(TIMEOUT_SECONDS)
        sent.append(type(call.operation).__name__)

    sent = []
    with app.connection_for_read() as connection:
        connection.connect()
    monkeypatch.setattr(AdapterCluster, "ask", ask_after_outage)
    with app.producer_or_acquire() as producer:
        producer.publish("pong", "caller", exchange=Exchange("reply.celery.pidbox"), retry=True)
        app.events.Dispatcher(producer.connection).send("worker-online", retry=True)
    with continuing():
        app.send_task("errback")
    assert not sent
    recovery.set()
    wait_until(lambda: sorted(sent) == ["Publish", "Publish", "PutRevocable"])


def test_events_wait_in_order_up_to_a_limit_and_heartbeats_do_not(app, recovery, monkeypatch):
    monkeypatch.setattr(main_process, "_EVENTS_MAX", 3)
    main = main_process.find_main_process()
    sent = []
    main.send_command(recovery.wait)
    for key in "task.received", "worker.heartbeat", "task.started", "task.failed":
        main.send_event(partial(sent.append, key), key)
    recovery.set()
    main.send_command(partial(sent.append, "last"))
    wait_until(lambda: "last" in sent)
    assert sent == ["task.received", "task.started", "last"]


def test_an_outage_repeats_a_store_and_another_error_holds_up_no_later_one(app, caplog):
    errors = [TimedOutError("no leader"), SystemExit("a bad callback")]

    def fail():
        raise errors.pop(0)

    settled = threading.Event()
    main_process.store_in_background(fail, "task")
    main_process.settle_after_stores(settled.set, "task")
    assert settled.wait(TIMEOUT_SECONDS)
    assert "a bad callback" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("protocol", [1, 2])
def test_a_slow_callback_holds_up_only_its_own_acknowledgement(app, member, recovery, protocol):
    def list_numbers():
        return [message.number for message in member.internals.ask(calls.peek("celery/celery"))]

    app.conf.task_protocol = protocol
    failed = app.send_task("charge")
    app.send_task("mail")
    charge = min(list_numbers())
    with app.connection_for_read() as connection:
        channel = connection.default_channel
        messages = [channel.basic_get("celery"), channel.basic_get("celery")]
        with continuing(Context(id=failed.id)):
            main_process.store_in_background(partial(recovery.wait, 2 * TIMEOUT_SECONDS))
        for message in messages:
            message.ack()
        wait_until(lambda: list_numbers() == [charge])
        recovery.set()
        wait_until(lambda: not list_numbers())


def test_a_stop_waits_for_a_slow_callback_also_after_an_earlier_outage(app, monkeypatch):
    def call_back():
        if errors:
            raise errors.pop()
        steps.append("began")
        wait_until(lambda: len(checks) > 1, "the stop goes on waiting")
        steps.append("ended")

    errors = [TimedOutError("no leader")]
    steps = []
    checks = []
    monkeypatch.setattr(main_process, "_LAST_RESULTS_SECONDS", 0)
    monkeypatch.setattr(main_process, "_is_cold_shutdown", partial(checks.append, None))
    main_process.store_in_background(call_back)
    wait_until(lambda: steps)
    main_process.find_main_process().finish_stores()
    assert steps == ["began", "ended"]


@pytest.mark.parametrize("cause", ["outage", "cold shutdown"])
def test_a_stop_gives_up_a_store(app, recovery, monkeypatch, caplog, cause):
    def store():
        if cause == "outage" and not recovery.is_set():
            raise TimedOutError("no leader")
        recovery.wait(TIMEOUT_SECONDS)

    monkeypatch.setattr(main_process, "_LAST_RESULTS_SECONDS", 0)
    monkeypatch.setattr(state, "should_terminate", None if cause == "outage" else 0)
    main_process.store_in_background(store)
    main_process.find_main_process().finish_stores()
    assert "stops before it could store" in caplog.text


@pytest.mark.slow
def test_the_loop_gives_up_reading_results_until_the_outage_ends(app, recovery, monkeypatch):
    def get_after_outage(cache, key):
        keys.append(key)
        assert recovery.wait(TIMEOUT_SECONDS)
        return get(cache, key)

    keys = []
    get = Cache.get
    app.backend.mark_as_done("charge", 1)
    monkeypatch.setattr(Cache, "get", get_after_outage)
    monkeypatch.setattr(main_process, "_READ_SECONDS", 0)
    with continuing():
        for _ in range(3):
            with pytest.raises(TimedOutError, match="without reading"):
                app.backend.get_state("charge")
        recovery.set()
        monkeypatch.setattr(main_process, "_READ_SECONDS", TIMEOUT_SECONDS)
        assert app.backend.get_state("charge") == "SUCCESS"
    assert len(keys) == 2
