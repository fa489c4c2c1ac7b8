"""The same calls on kombu's connection and channel for Redis, and on those of this transport."""

from datetime import UTC, datetime

import pytest
from kombu import Connection, Exchange, Queue
from kombu.asynchronous import Hub
from kombu.exceptions import ChannelError
from kombu.message import Message
from kombu.transport import redis as redis_transport
from kombu.transport import virtual

from harness.like_redis.comparisons import Recording, assert_alike, list_used_attributes
from harness.like_redis.redis_server import count_round_trips, list_public_methods
from harness.queues import celery_results
from harness.waiting import TIMEOUT_SECONDS, wait_until

pytestmark = pytest.mark.slow

member = celery_results.member

ONLY_WITH_REDIS = {
    "conn_or_acquire",
    "create_publish_batch",
    "maybe_reauth",
    "maybe_refresh_binding_expiry",
    "priority",
    "sweep_bindings",
}
ROUND_TRIPS_MAX = {"queue_bind": 3, "queue_unbind": 2, "basic_publish": 2}
"""`Transport` documents these calls, which can need more round trips than with Redis."""


@pytest.fixture
def connections(redis_url, member):
    """A connection to Redis, and one to a member."""
    with Connection(redis_url) as redis, Connection("rafthttp://") as here:
        for connection in redis, here:
            connection.default_channel.queue_purge("connects")
        yield redis, here


def describe(value):
    if isinstance(value, Message):
        route = value.delivery_info
        own_names = ("delivery_tag", "delivery_info", "body_encoding")
        return (
            value.body,
            value.content_type,
            {name: item for name, item in value.headers.items() if name != "redelivered"},
            {name: item for name, item in value.properties.items() if name not in own_names},
            (route["exchange"], route["routing_key"], route.get("redelivered", False)),
        )
    if isinstance(value, list):
        return sorted(value)  # Redis keeps bindings in a set
    if isinstance(value, type | tuple | dict | str | bytes | int | None):
        return value
    kinds = (virtual.Channel, virtual.Transport, type(value))
    return next(kind for kind in kinds if isinstance(value, kind))


def publish(channel, body, queue="jobs", **options):
    channel.Producer().publish(body, routing_key=queue, **options)


def carry_messages(connection, channel, call):
    for body in "ä", b"\xff\n", "", None, {"at": datetime(2020, 1, 1, tzinfo=UTC)}:
        call(publish, channel, body, headers={"a": [1]}, correlation_id="c", reply_to="r")
        call(channel.basic_get, "jobs", no_ack=True)
    for options in {"priority": 3}, {"priority": "3"}, {"compression": "zlib"}:
        call(publish, channel, [1], **options)
        call(channel.message_to_python, channel.basic_get("jobs", no_ack=True))
    call(channel.prepare_message, "body", priority=2)
    call(channel.basic_publish, channel.prepare_message("body"), "", "jobs")
    call(channel.queue_declare, "jobs", passive=True)
    call(channel.queue_purge, "jobs")
    call(channel.basic_get, "jobs")
    call(channel.decode_body, *call(channel.encode_body, b"body", "base64"))
    call(channel.prepare_queue_arguments, {}, expires=5)


def settle_messages(connection, channel, call):
    publish(channel, "first")
    call(channel.basic_reject, channel.basic_get("jobs").delivery_tag, requeue=True)
    call(channel.basic_get, "jobs")
    call(channel.basic_recover, requeue=True)
    call(channel.basic_ack, call(channel.basic_get, "jobs").delivery_tag)
    publish(channel, "second")
    call(channel.basic_reject, channel.basic_get("jobs").delivery_tag)
    call(channel.basic_get, "jobs")
    publish(channel, "third")
    channel.basic_get("jobs")
    call(channel.close)
    call(connection.channel().basic_get("jobs", no_ack=True).decode)


def route_messages(connection, channel, call):
    for kind, key in ("direct", "a.b"), ("topic", "a.*"):
        call(channel.exchange_declare, kind, kind)
        call(channel.typeof, kind)
        call(channel.queue_declare, kind)
        call(channel.queue_bind, kind, kind, key)
        call(channel.get_table, kind)
        for routing_key in "a.b", "other":
            call(publish, channel, "body", routing_key, exchange=kind)
            call(channel.basic_get, kind, no_ack=True)
    call(channel.get_exchanges)
    call(channel.list_bindings)
    call(channel.get_bindings)
    publish(channel, "body", "direct")
    call(channel.queue_delete, "direct", if_empty=True)
    call(channel.queue_declare, "direct")
    call(channel.after_reply_message_received, "direct")
    call(channel.queue_declare, "direct")
    call(channel.exchange_delete, "topic")
    call(channel.get_table, "topic")
    call(channel.exchange_declare, "topic", passive=True)
    call(channel.queue_unbind, "direct", "direct", "a.b")
    call(channel.exchange_bind, "a", "b")
    call(channel.exchange_unbind, "a", "b")
    call(channel.flow)


def consume_messages(connection, channel, call):
    received = []
    for body in "abc":
        publish(channel, body)
    call(channel.basic_qos, 0, 1, False)
    channel.basic_consume("jobs", False, received.append, "tag")
    call(channel.drain_events)
    call(channel.drain_events)
    call(connection.drain_events, timeout=0.01)
    call(received[0].ack)
    call(connection.drain_events, timeout=TIMEOUT_SECONDS)
    call(channel.basic_cancel, "tag")
    call(channel.basic_cancel, "unknown")
    assert [message.decode() for message in received] == ["a", "b"]


def broadcast_on_loop(connection, channel, call):
    received = []
    exchange = Exchange("all", "fanout")
    queue = Queue("mine", exchange, auto_delete=True)
    channel.Consumer([queue], on_message=received.append, no_ack=True).consume()
    hub = Hub()
    call(connection.register_with_event_loop, hub)

    def has_received():
        publish(channel, "body", "", exchange=exchange)  # Redis subscribes only on the loop
        hub.run_once()
        return received

    wait_until(has_received)
    call(received.pop)
    call(channel.basic_publish, channel.prepare_message("body"), "all", "")
    connection.close()
    hub.close()


def use_connection(connection, channel, call):
    for open_queue in connection.SimpleQueue, connection.SimpleBuffer:
        with open_queue(open_queue.__name__) as queue:
            call(queue.put, [1])
            call(queue.qsize)
            call(queue.get_nowait).ack()
            call(queue.get_nowait)
    producer = call(connection.Producer)
    call(connection.Consumer, [])
    call(connection.ensure(producer, producer.publish), "body", "jobs")
    assert connection.autoretry(lambda channel: channel.queue_purge("jobs"))()[0] == 1
    call(connection.Pool, 1).force_close_all()
    call(connection.ChannelPool, 1).force_close_all()
    call(connection.connect)
    call(connection.ensure_connection, max_retries=1)
    call(connection.maybe_close_channel, call(connection.channel))
    call(connection.revive, channel)
    call(connection.heartbeat_check)
    call(connection.get_heartbeat_interval)
    call(connection.get_manager)
    call(connection.completes_cycle, 1)
    call(connection.maybe_switch_next)
    for kind in "direct", "topic", "fanout", "headers":
        call(connection.supports_exchange_type, kind)
    call(list, connection.info())
    assert isinstance(call(connection.create_transport), connection.get_transport_cls())
    assert connection.transport.driver_version()[0].isdigit()
    assert call(connection.clone).as_uri() == connection.as_uri()
    call(connection.switch, connection.as_uri())
    call(connection.default_channel.queue_declare, "jobs")
    call(connection.release)
    call(connection.collect)


SCENARIOS = [
    carry_messages,
    settle_messages,
    route_messages,
    consume_messages,
    broadcast_on_loop,
    use_connection,
]


@pytest.mark.gate
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_calls_have_the_same_outcomes(connections, scenario):
    recordings = [Recording(describe), Recording(describe)]
    for connection, recording in zip(connections, recordings, strict=True):
        scenario(connection, connection.default_channel, recording.call)
    assert_alike(*recordings, ROUND_TRIPS_MAX)


@pytest.mark.gate
def test_the_differences_are_those_of_the_manual(connections):
    redis, here = (connection.default_channel for connection in connections)
    with pytest.raises(ChannelError):
        redis.queue_declare("empty", passive=True)
    assert here.queue_declare("empty", passive=True).message_count == 0
    for channel, first_priority, batch_round_trips in (redis, 0, 1), (here, 9, 2):
        producer = channel.Producer()
        with count_round_trips() as round_trips, producer.batch():
            for priority in 0, 9:
                producer.publish(priority, "jobs", priority=priority)
        assert round_trips.count == batch_round_trips
        assert channel.basic_get("jobs", no_ack=True).decode() == first_priority
    with pytest.raises(NotImplementedError):
        redis.basic_recover()
    assert here.basic_recover() is None
    assert redis.basic_consume("empty", True, print, "tag") is None
    assert here.basic_consume("empty", True, print, "tag") == "tag"


@pytest.mark.gate
def test_every_public_method_is_compared():
    compared = list_used_attributes([*SCENARIOS, publish], "channel")
    assert list_public_methods(redis_transport.Channel) - compared == ONLY_WITH_REDIS
    assert list_public_methods(Connection) <= list_used_attributes(SCENARIOS, "connection")
