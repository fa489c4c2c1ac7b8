"""Celery's broker, with a real member. The tests read the queues as a worker does."""

import pytest
from celery.contrib.migrate import migrate_tasks
from kombu import Connection, Exchange, Queue, pools
from kombu.common import Broadcast
from kombu.exceptions import EncodeError, OperationalError

from harness.queues import celery_results
from harness.queues.celery_results import app_with
from harness.waiting import TIMEOUT_SECONDS, wait_until
from rafthttp import ConfigError
from rafthttp.contrib.celery.routes import NAMESPACE
from rafthttp.features.queues import calls

member = celery_results.member


@pytest.fixture
def app(member):
    with app_with("disabled", broker_url="rafthttp://") as app:
        yield app
    pools.reset()


def tasks_in(app, queue="celery"):
    with app.connection_for_read() as connection:
        messages = iter(lambda: connection.default_channel.basic_get(queue, no_ack=True), None)
        return [one.headers["task"] for one in messages]


def dead_letters(member):
    return wait_until(lambda: member.internals.ask(calls.peek("celery/celery", dead=True)))


@pytest.mark.slow
@pytest.mark.parametrize(("lowest_first", "order"), [(False, "cbda"), (True, "abdc")])
def test_tasks_come_by_priority_and_then_by_age(app, lowest_first, order):
    app.conf.broker_transport_options = {"lowest_priority_first": lowest_first}
    for name, priority in zip("abcd", [None, 5, 10**6, 5], strict=True):
        app.send_task(name, priority=priority)
    assert tasks_in(app) == [*order]


@pytest.mark.slow
def test_a_task_waits_in_the_queue_until_its_eta(app, member):
    app.conf.timezone = "America/New_York"
    app.send_task("later", countdown=600)
    app.send_task("overdue", countdown=-600)
    assert tasks_in(app) == ["overdue"]
    assert member.internals.ask(calls.read_stats("celery/celery"))[0].delayed == 1
    assert app.control.purge() == 1


@pytest.mark.slow
def test_deleting_a_queue_if_it_is_empty_spares_its_delayed_tasks(app):
    app.send_task("later", countdown=600)
    with app.connection_for_write() as connection:
        connection.default_channel.queue_delete("celery", if_empty=True)
    assert app.control.purge() == 1


@pytest.mark.slow
def test_exchanges_route_by_bindings_that_another_process_has_declared(app, caplog):
    topic, direct = Exchange("news", "topic"), Exchange("jobs")
    with app.connection_for_read() as other:
        for queue in [
            Queue("all", topic, "#"),
            Queue("sport", topic, "sport.*"),
            Queue("mail", direct, "send"),
        ]:
            queue(other).declare()
    app.conf.task_queues = [Queue("celery", topic, "nothing")]
    for exchange, key in [(topic, "sport.ski"), (topic, "art"), (direct, "send"), (direct, "x")]:
        with app.producer_or_acquire() as producer:
            producer.publish("", key, exchange=exchange, headers={"task": key})
    assert tasks_in(app, "all") == ["sport.ski", "art"]
    assert (tasks_in(app, "sport"), tasks_in(app, "mail")) == (["sport.ski"], ["send"])
    assert "the task 'x' is dropped" in caplog.text


@pytest.mark.slow
def test_a_producer_stores_its_lost_binding_again(app, member):
    app.conf.task_queues = [Queue("celery", Exchange("news", "topic"), "a.*")]
    app.send_task("before", routing_key="a.b")
    member.cache.namespace(NAMESPACE).clear()
    app.send_task("after", routing_key="a.b")
    assert tasks_in(app) == ["before", "after"]


@pytest.mark.slow
def test_each_reader_of_a_broadcast_queue_gets_the_task(app, member, caplog):
    got = []
    with app.connection_for_read() as one, app.connection_for_read() as other:
        for connection in one, other:
            connection.Consumer([Broadcast("all")], on_message=got.append).consume()
        app.send_task("flush", queue=Broadcast("all"))
        for connection in one, other:
            connection.drain_events(timeout=TIMEOUT_SECONDS)
    assert [one.headers["task"] for one in got] == ["flush", "flush"]
    assert member.internals.ask(calls.read_stats(prefix="celery/")) == []
    assert "dropped" not in caplog.text


@pytest.mark.slow
def test_a_private_queue_gets_its_messages_beside_a_stored_one(app):
    topic, got = Exchange("news", "topic"), []
    with app.connection_for_read() as one, app.connection_for_write() as other:
        one.Consumer([Queue("", topic, "a.#", auto_delete=True)], on_message=got.append).consume()
        Queue("audit", topic, "#")(one).declare()
        other.Producer().publish("", "a.b", exchange=topic, headers={"task": "a"})
        one.drain_events(timeout=TIMEOUT_SECONDS)
    assert [one.headers["task"] for one in got] == tasks_in(app, "audit") == ["a"]


def test_tasks_migrate_from_another_broker(app):
    with Connection("memory://") as source, Connection("rafthttp://") as target:
        app.send_task("a", [1, "two"], connection=source)
        migrate_tasks(source, target, app=app, limit=1, timeout=1, ack_messages=True)
        assert target.default_channel.basic_get("celery").decode()[0] == [1, "two"]


@pytest.mark.slow
def test_applications_are_kept_apart(app):
    with Connection("rafthttp:///shop") as shop:
        app.send_task("of the shop", connection=shop)
        assert tasks_in(app) == []
        assert shop.default_channel.basic_get("celery").headers["task"] == "of the shop"


@pytest.mark.slow
def test_a_task_that_is_requeued_too_often_becomes_a_dead_letter(app, member):
    app.send_task("a")
    with app.connection_for_read(transport_options={"deliveries_max": 2}) as connection:
        for is_repeated in False, True:
            message = connection.default_channel.basic_get("celery")
            assert message.delivery_info["redelivered"] is is_repeated
            message.requeue()
    assert dead_letters(member)[0].error == "workers requeued it 2 times"


@pytest.mark.slow
def test_foreign_bytes_become_a_dead_letter(app, member):
    member.internals.ask(calls.put("celery/celery", b"[]\n"))
    app.send_task("a")
    assert tasks_in(app) == ["a"]
    assert "no message of kombu" in dead_letters(member)[0].error


@pytest.mark.slow
def test_a_full_queue_and_a_huge_task_are_refused(app, member):
    with pytest.raises(EncodeError, match="8,388,608"):
        app.send_task("huge", ["x" * 2**23], argsrepr="")
    member.internals.ask(calls.set_limit("celery/celery", 3000))
    app.send_task("first")
    with pytest.raises(OperationalError, match="limit of 3,000"):
        app.send_task("second", ["x" * 2000])
    assert tasks_in(app) == ["first"]


@pytest.mark.parametrize(
    ("url", "options", "cause"),
    [
        ("rafthttp://ann:secret@127.0.0.1:1", {}, "key_file"),
        ("rafthttp:///?key=secret", {}, "key_file"),
        ("rafthttp:///a;rafthttp:///b", {}, "several applications"),
        ("rafthttp://127.0.0.1:1,127.0.0.1:2;rafthttp://127.0.0.1:3", {}, "no commas"),
        ("amqp://ann:secret@127.0.0.1:1", {"transport": "rafthttp"}, "must begin with rafthttp"),
        ("redis://:secret@127.0.0.1:1", {"transport": "rafthttp"}, "Redis"),
        ("rafthttp://", {"ssl": True}, "broker_use_ssl"),
        ("rafthttp://", {"transport_options": {"timeout": -1}}, "timeout"),
        ("rafthttp://", {"transport_options": {"consumer_ttl": 0}}, "consumer_ttl"),
        ("rafthttp://", {"transport_options": {"deliveries_max": "many"}}, "deliveries_max"),
        ("rafthttp://", {"transport_options": {"lowest_priority_first": "perhaps"}}, "lowest_prio"),
    ],
)
def test_a_bad_setting_is_named_before_anything_is_sent(member, url, options, cause):
    with pytest.raises((ConfigError, TypeError), match=cause) as caught:
        Connection(url, **options).create_transport()
    assert "secret" not in str(caught.value)
