"""The same calls on Celery's result back end for Redis, and on this one."""

import math
from datetime import timedelta
from uuid import UUID

import pytest
from celery.app.task import Context
from celery.backends.redis import RedisBackend
from celery.result import ResultBase
from kombu import pools

from harness.like_redis.comparisons import Recording, assert_alike, list_used_attributes
from harness.like_redis.redis_server import list_public_methods
from harness.queues import celery_results
from harness.queues.celery_results import app_with
from harness.waiting import TIMEOUT_SECONDS

pytestmark = pytest.mark.slow

member = celery_results.member

ONLY_WITH_REDIS = {"on_connection_error", "on_result_fulfilled"}
ROUND_TRIPS_MAX = {
    "store_unfit_value": 4,
    "fail_after_success": 2,
    "mark_as_retry": 3,
    "on_chord_part_return": 12,
}
"""The docstring of `Backend` lists the calls that can need more round trips than with Redis."""


@pytest.fixture
def apps(redis_url, member):
    """An application on Redis, and one here."""
    settings = {"result_expires": "6000", "result_failure_expires": 60_000}
    with (
        app_with(redis_url, broker_url=redis_url, **settings) as redis,
        app_with(broker_url="rafthttp://", **settings) as here,
    ):
        for app in redis, here:
            app.backend.set("connects", "now")
        yield redis, here
        forget_subscriptions(redis)
        redis.backend.result_consumer.stop()
        redis.backend.client.connection_pool.disconnect()
        pools.reset()


def forget_subscriptions(redis_app):
    """Keep results from calling Redis whenever they are freed, such as after its end."""
    redis_app.backend.result_consumer.subscribed_to.clear()


def describe(value):
    if isinstance(value, dict):
        varying = ("date_done", "traceback")
        return {
            key: type(item) if key in varying else describe(item) for key, item in value.items()
        }
    if isinstance(value, list):
        return [describe(item) for item in value]
    if isinstance(value, tuple):
        return tuple(describe(item) for item in value)
    if isinstance(value, ResultBase):
        return value.as_tuple()
    if hasattr(value, "exception"):
        return type(value)
    return value if isinstance(value, type) else repr(value)


def use_keys(app, backend, call):
    for key in "text", b"bytes":
        for value in "ä", b"\xff", "", 1.5, 7:
            call(backend.set, key, value)
            call(backend.get, key)
        call(backend.incr, key)
        call(backend.expire, key, timedelta(hours=1))
    for keys in ["text", "missing", b"text"], ("bytes",), {"text"}, iter(["text"]), "text", []:
        call(backend.mget, keys)
    call(backend.mget, [str(number) for number in range(1000)])
    call(backend.set, "text", "again", max_retries=1)
    call(backend.ensure, backend.get, ("text",), max_retries=1)
    call(backend.incr, "new")
    call(backend.expire, "missing", 5)
    call(backend.expire, "text", 0)
    call(backend.delete, b"bytes")
    call(backend.delete, "missing")
    call(backend.mget, ["text", "bytes", "new"])


def store_unfit_value(backend):
    backend.store_result("unfit", object(), "SUCCESS")


def fail_after_success(backend):
    backend.mark_as_failure("done", KeyError("too late"))


def store_states(app, backend, call):
    call(backend.mark_as_started, "started", pid=1)
    call(backend.mark_as_done, "done", {"a": (1, 2)})
    call(fail_after_success, backend)
    call(backend.mark_as_failure, "failed", KeyError("a"), "the traceback")
    call(backend.mark_as_retry, "retried", KeyError("a"))
    call(backend.mark_as_revoked, "revoked", "a reason")
    call(backend.store_result, UUID(int=1), {"percent": 5}, "PROGRESS")
    call(store_unfit_value, backend)
    for task_id in "started", b"done", "failed", "retried", "revoked", UUID(int=1), "unfit", "":
        call(backend.get_task_meta, task_id)
        call(backend.get_state, task_id)
        call(backend.get_status, task_id)
        call(backend.get_result, task_id)
        call(backend.get_traceback, task_id)
        call(backend.get_children, task_id)
        call(backend.task_result_exists, task_id)
        call(backend.reload_task_result, task_id)
        call(backend.is_cached, task_id)
        call(backend.forget, task_id)
        call(backend.get_state, task_id)


def wait_for_results(app, backend, call):
    backend.mark_as_done("done", 1)
    backend.mark_as_failure("failed", KeyError("a"))
    call(backend.on_task_call, None, "done")
    call(backend.get_many, ["done"], timeout=TIMEOUT_SECONDS)
    call(backend.get_many, {"done"}, timeout=TIMEOUT_SECONDS)
    call(backend.get_many, ["missing"], max_iterations=1, interval=0.01)
    call(backend.get_many, [])
    for task_id, propagate in ("done", True), ("failed", True), ("failed", False):
        result = call(backend.add_pending_result, app.AsyncResult(task_id))
        call(backend.wait_for_pending, result, timeout=TIMEOUT_SECONDS, propagate=propagate)
        call(backend.remove_pending_result, result)
    results = call(backend.add_pending_results, [app.AsyncResult("done")])
    call(backend.iter_native, app.ResultSet(results), timeout=TIMEOUT_SECONDS)


def store_groups(app, backend, call):
    group = app.GroupResult("group", [app.AsyncResult("a")])
    call(backend.save_group, "group", group)
    call(backend.get_group_meta, "group")
    call(backend.reload_group_result, "group")
    call(backend.restore_group, b"group")
    call(backend.delete_group, "group")
    call(backend.restore_group, "group")


def finish_chords(app, backend, call):
    callback = app.signature("callback", task_id="callback")
    call(backend.ensure_chords_allowed)
    call(backend.apply_chord, ("group", [app.AsyncResult("a")]), callback)
    call(backend.set_chord_size, "group", 1)
    call(backend.add_to_chord, "group", app.AsyncResult("b"))
    # A first chord loads the scripts of Redis, and declares the queue.
    backend.set_chord_size("first", 1)
    backend.on_chord_part_return(Context(id="c", group="first", chord=callback), "SUCCESS", 1)
    app.control.purge()
    for index, task_id in (1, "b"), (0, "a"):
        request = Context(id=task_id, group="group", group_index=index, chord=callback)
        call(backend.on_chord_part_return, request, "SUCCESS", task_id)
    call(backend.fallback_chord_unlock, app.GroupResult("other", []), callback)
    with app.connection_for_read() as connection:
        message = connection.default_channel.basic_get("celery", no_ack=True)
        assert call(message.decode)[0] == [["a", "b"]]
    try:
        int("no number")
    except ValueError as error:
        call(backend.fail_from_current_stack, "failed")
        call(backend.chord_error_from_stack, callback, error)
    call(backend.get_task_meta, "failed")
    call(backend.get_task_meta, "callback")


def convert_values(app, backend, call):
    error = call(backend.prepare_exception, KeyError("a"))
    call(backend.exception_to_python, error)
    call(backend.encode_result, KeyError("a"), "FAILURE")
    encoded = call(backend.encode, {"status": "FAILURE", "result": error})
    call(backend.meta_from_decoded, call(backend.decode, encoded))
    call(backend.decode_result, encoded)
    call(backend.prepare_value, app.AsyncResult("a"))
    call(backend.prepare_expires, timedelta(hours=1))
    call(backend.prepare_persistent)
    call(backend.prepare_compression, "gzip")
    call(backend.current_task_children, Context())
    call(backend.exception_safe_to_retry, ZeroDivisionError())
    call(backend.on_backend_retryable_error, KeyError())
    call(backend.cleanup)
    call(backend.process_cleanup)
    assert backend.as_uri(include_password=True) == app.conf.result_backend


def make_keys(backend):
    return [
        backend.get_key_for_task(b"a"),
        backend.get_key_for_group("a", ".t"),
        backend.get_key_for_chord(UUID(int=1)),
        backend.key_t("a"),
    ]


SCENARIOS = [use_keys, store_states, wait_for_results, store_groups, finish_chords, convert_values]


@pytest.mark.gate
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_calls_have_the_same_outcomes(apps, scenario):
    recordings = [Recording(describe), Recording(describe)]
    for app, recording in zip(apps, recordings, strict=True):
        scenario(app, app.backend, recording.call)
        forget_subscriptions(apps[0])
    assert_alike(*recordings, ROUND_TRIPS_MAX)


@pytest.mark.gate
def test_keys_are_text_where_redis_has_bytes(apps):
    redis, here = apps
    assert make_keys(here.backend) == [key.decode() for key in make_keys(redis.backend)]


@pytest.mark.gate
def test_values_have_the_same_lifetimes(apps, member):
    for app in apps:
        app.backend.mark_as_done("done", 1)
        app.backend.mark_as_failure("failed", KeyError())
        app.backend.set("own", "value", expires=3000)
    keys = ["celery-task-meta-done", "celery-task-meta-failed", "own"]
    for store in apps[0].backend.client, member.cache.namespace("celery/results"):
        assert [math.ceil(store.ttl(key) / 1000) for key in keys] == [6, 60, 3]


@pytest.mark.gate
def test_every_public_method_is_compared():
    compared = list_used_attributes([*SCENARIOS, make_keys], "backend")
    assert list_public_methods(RedisBackend) - compared == ONLY_WITH_REDIS
