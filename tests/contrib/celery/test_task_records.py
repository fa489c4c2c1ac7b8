"""A task's record is stored as Celery would store it, but usually without a read."""

import hashlib
import inspect
import random
import re
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest
from celery.app.task import Context
from celery.backends.base import KeyValueStoreBackend
from celery.exceptions import TaskError
from kombu.exceptions import EncodeError

from harness.queues import celery_results
from harness.queues.celery_results import app_with
from rafthttp import Outcome, TimedOutError
from rafthttp.contrib.celery import task_records
from rafthttp.contrib.celery.backend import Backend
from rafthttp.contrib.celery.failures import fail_task
from rafthttp.features.cache.internals import CacheInternals
from rafthttp.features.cache.requests import CacheRequests

member = celery_results.member

# The digests of each method's code in Celery 5.7. Comments and layout do not count.
REVIEWED = {
    "_store_result": {"6b93933946db"},
    "_get_result_meta": {"3f07b4764fc1"},
    "_get_task_meta_for": {"3a057dd11a62"},
    "_set_with_state": {"88c59a14de51"},
}


def digest_of(function):
    code = re.sub(r"#.*|\s", "", inspect.getsource(function))
    return hashlib.sha256(code.encode()).hexdigest()[:12]


@pytest.mark.parametrize("name", REVIEWED)
def test_celery_still_stores_a_record_in_the_way_that_the_back_end_replaces(name):
    """After a failure, compare the method with `Backend._store_result`, and add its digest."""
    assert digest_of(getattr(KeyValueStoreBackend, name)) in REVIEWED[name]


@pytest.fixture
def calls(member, monkeypatch):
    """The name of each request for a result."""
    names = []
    for name in ("get", "exchange", "announce"):

        def note(*args, name=name, build=getattr(CacheRequests, name), **kwargs):  # noqa: B008
            names.append(name)
            return build(*args, **kwargs)

        monkeypatch.setattr(CacheRequests, name, note)
    return names


def stored(backend, task_id):
    meta = backend.get_task_meta(task_id, cache=False)
    return meta["status"], meta["result"]


def test_each_state_of_interleaved_tasks_takes_one_call(calls):
    backend = app_with().backend
    for state in ("STARTED", "PROGRESS", "SUCCESS"):
        for task_id in "ab":
            backend.store_result(task_id, state.lower(), state)
    assert calls == ["exchange"] * 6
    assert stored(backend, "a") == stored(backend, "b") == ("SUCCESS", "success")


def test_a_retried_task_and_a_large_record_are_written_only_once(calls):
    first, second = app_with().backend, app_with().backend
    first.store_result("retried", KeyError(), "RETRY")
    first.store_result("large", None, "SENT")
    calls.clear()
    second.mark_as_done("retried", 1, Context(retries=1))
    second.mark_as_done("large", "x" * 5000)
    assert calls == ["get", "exchange"] * 2


def test_records_of_tasks_that_end_elsewhere_do_not_pile_up(member, monkeypatch):
    monkeypatch.setattr(task_records, "_UNFINISHED_MAX", 3)
    backend = app_with().backend
    for task_id in "abcdefg":
        backend.store_result(task_id, None, "SENT")
    assert len(backend._task_records._unfinished) <= 3
    backend.mark_as_done("a", 1)
    assert stored(backend, "a") == ("SUCCESS", 1)


class InMemory(KeyValueStoreBackend):
    """Celery's own way to store a record."""

    def __init__(self, app):
        super().__init__(app)
        self.values = {}

    def get(self, key):
        return self.values.get(key)

    def set(self, key, value):
        self.values[key] = value

    def delete(self, key):
        self.values.pop(key, None)


def outcome_of(store, *arguments):
    try:
        return store(*arguments)
    except EncodeError:
        return EncodeError


@pytest.mark.wide
@pytest.mark.parametrize("serializer", ["json", "pickle"])
@pytest.mark.parametrize("is_extended", [False, True])
def test_several_workers_store_what_celery_would(member, serializer, is_extended):
    app = app_with(
        result_extended=is_extended, result_serializer=serializer, accept_content=[serializer]
    )
    app.now = lambda: datetime(2027, 1, 1, tzinfo=UTC)
    workers = [Backend(app), Backend(app)]
    oracle = InMemory(app)
    rng = random.Random(1)
    for step in range(80):
        worker = rng.choice(workers)
        task_id = rng.choice("abc")
        state = rng.choice(["STARTED", "PROGRESS", "RETRY", "REVOKED", "FAILURE", "SUCCESS", None])
        if state is None:
            worker.forget(task_id)
            oracle.forget(task_id)
            continue
        value = rng.choice([step, "x" * 5000, lambda: "no serializer takes it"])
        if state in worker.EXCEPTION_STATES:
            value = KeyError(step)
        request = Context(task="add", args=[step], retries=rng.randrange(2), group="g")
        arguments = task_id, value, state, None, rng.choice([request, None])
        assert outcome_of(worker.store_result, *arguments) == outcome_of(
            oracle.store_result, *arguments
        )
        records = [one.decode(one.get(one.get_key_for_task(task_id))) for one in (worker, oracle)]
        assert repr(records[0]) == repr(records[1])


def test_a_result_that_is_too_large_is_no_error_after_a_success(member):
    backend = app_with(result_backend_transport_options={"size_max": "1KiB"}).backend
    backend.mark_as_done("a", 1)
    backend.mark_as_done("a", "x" * 2000)
    assert stored(backend, "a") == ("SUCCESS", 1)


@pytest.mark.slow
def test_a_success_stays_among_threads_that_share_a_back_end(member):
    backend = app_with(result_backend_thread_safe=True).backend
    with ThreadPoolExecutor(4) as threads:
        for task_id in map(str, range(15)):
            states = ["STARTED", "SUCCESS", "PROGRESS", "STARTED"]
            list(threads.map(backend.store_result, [task_id] * 4, states, states))
            assert stored(backend, task_id) == ("SUCCESS", "SUCCESS")


@pytest.mark.parametrize("was_applied", [False, True])
@pytest.mark.parametrize("state", ["PROGRESS", "SUCCESS"])
def test_a_write_with_an_unknown_outcome_may_be_repeated(member, monkeypatch, state, was_applied):
    backend = app_with(
        result_backend_always_retry=True, result_backend_base_sleep_between_retries_ms=0
    ).backend
    backend.mark_as_started("a")
    exchange = CacheInternals.exchange

    def lose_answer(*arguments):
        monkeypatch.setattr(CacheInternals, "exchange", exchange)
        if was_applied:
            exchange(*arguments)
        raise TimedOutError("no answer", outcome=Outcome.UNKNOWN)

    monkeypatch.setattr(CacheInternals, "exchange", lose_answer)
    backend.store_result("a", 1, state)
    assert stored(backend, "a") == (state, 1)
    backend.mark_as_done("a", 2)
    assert stored(backend, "a") == ("SUCCESS", 1 if state == "SUCCESS" else 2)


def test_a_record_that_was_stored_as_text_is_replaced(member):
    backend = app_with().backend
    member.cache.namespace("celery/results").set("celery-task-meta-a", '{"status": "SENT"}')
    backend.mark_as_done("a", 1)
    assert stored(backend, "a") == ("SUCCESS", 1)


class Reversing(Backend):
    def get(self, key):
        return (super().get(key) or b"")[::-1]

    def set(self, key, value):
        super().set(key, value.encode()[::-1])


class Renaming(Backend):
    def get(self, key):
        return super().get(f"shop/{key}")

    def set(self, key, value):
        super().set(f"shop/{key}", value)


class Elsewhere(Backend):
    get = InMemory.get
    set = InMemory.set

    def __init__(self, *args, **kwargs):
        super().__init__(*args, **kwargs)
        self.values = {}


@pytest.mark.parametrize("subclass", [Reversing, Renaming, Elsewhere])
def test_a_subclass_keeps_its_own_way_to_store_values(member, subclass):
    app = app_with(f"{__name__}:{subclass.__name__}+rafthttp://")
    backend = app.backend
    assert type(backend) is subclass
    for task_id in "ab":
        backend.mark_as_started(task_id)
    backend.mark_as_done("a", 1)
    backend.mark_as_started("a")
    for task_id in "ab":
        fail_task(app, Context(id=task_id, task="work", args=[]), TaskError("dead"))
    assert (stored(backend, "a"), stored(backend, "b")[0]) == (("SUCCESS", 1), "FAILURE")


@pytest.mark.parametrize(
    "name", ["get", "set", "encode", "decode_result", "get_key_for_task", *REVIEWED]
)
def test_an_override_that_celery_calls_is_still_called(member, name):
    app_with().backend.mark_as_started("a")
    calls = []

    def override(self, *args, **kwargs):
        calls.append(name)
        return getattr(Backend, name)(self, *args, **kwargs)

    backend = type("Subclass", (Backend,), {name: override})(app_with())
    backend.mark_as_done("a", 1)
    assert calls
    assert stored(backend, "a") == ("SUCCESS", 1)
