"""The tasks of a Celery group are stored in batches, but only where no user can tell."""

import threading
from contextlib import ExitStack, contextmanager
from functools import wraps

import pytest
from celery import Task, chord, group, signals
from celery.exceptions import SoftTimeLimitExceeded
from kombu import Exchange, Queue, pools
from kombu.exceptions import EncodeError, OperationalError
from kombu.utils.json import register_type

from harness.queues import celery_results
from harness.queues.celery_results import app_with
from rafthttp import EntryTooLargeError, Outcome, TimedOutError
from rafthttp.contrib.celery import batches
from rafthttp.contrib.clients import AdapterCluster, cluster_for
from rafthttp.features.queues import calls, operations, timely

member = celery_results.member

NO_PAUSE = {"interval_start": 0, "interval_step": 0, "interval_max": 0}


def work(*_):
    pass


@pytest.fixture
def app(member, monkeypatch):
    monkeypatch.setattr(batches, "BATCH_LENGTH_MAX", 4)
    monkeypatch.setattr(timely, "_TOLERANCE_SECONDS", 3600)  # no stall adds a request
    with app_with(broker_url="rafthttp://", task_publish_retry_policy=NO_PAUSE) as app:
        app.task(name="work", shared=False)(work)
        yield app
    pools.reset()


class Requests:
    """Notes how many messages each request adds, and lets some requests fail.

    `faults` maps the number of a request to a function that replaces its sending.
    """

    def __init__(self):
        self.lengths = []
        self.faults = {}

    def note(self, call, send):
        operation = getattr(call.operation, "change", call.operation)
        if not isinstance(operation, operations.Put | operations.PutBatch):
            return send()
        fault = self.faults.get(len(self.lengths))
        self.lengths.append(len(getattr(operation, "messages", [operation])))
        return fault(send) if fault else send()


@pytest.fixture
def requests(monkeypatch):
    requests = Requests()
    ask = AdapterCluster.ask

    def ask_and_note(cluster, call):
        return requests.note(call, lambda: ask(cluster, call))

    monkeypatch.setattr(AdapterCluster, "ask", ask_and_note)
    return requests


def raising(error, *, is_stored=False):
    def fail(send):
        if is_stored:
            send()
        raise error

    return fail


OUTAGE = raising(TimedOutError("no leader", outcome=Outcome.DEFINITE))


def tasks(app, numbers, **options):
    return [app.signature("work", [number], **options) for number in numbers]


def stored(member, queue="celery"):
    """Return the first argument of each task in a queue, in the order of delivery."""
    name = f"celery/{queue}"
    numbers = [message.number for message in member.internals.ask(calls.peek(name, count=100))]
    bodies = [member.internals.ask(calls.find(name, number)).body for number in numbers]
    return [int(body.partition(b"\n[[")[2].split(b"]")[0].split(b",")[0]) for body in bodies]


def count_stored(member):
    return len(member.internals.ask(calls.peek("celery/celery", count=100)))


@contextmanager
def connected(signal, handler):
    signal.connect(handler, weak=False)
    try:
        yield
    finally:
        signal.disconnect(handler)


class Hook:
    """An argument that calls a function while Celery encodes it, in the middle of a group."""

    def __init__(self, function):
        self.function = function


register_type(Hook, "test_groups.Hook", lambda hook: hook.function() and None, lambda _: None)


def hooked(app, number, function):
    return app.signature("work", [number, Hook(function)])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("count", "lengths"), [(1, [1]), (2, [1, 1]), (5, [1, 4]), (11, [1, 4, 4, 2])]
)
def test_a_group_returns_once_all_is_stored_in_order(app, member, requests, count, lengths):
    result = group(tasks(app, range(count))).apply_async()
    assert requests.lengths == lengths
    assert stored(member) == list(range(count))
    assert len(result) == count


@pytest.mark.slow
@pytest.mark.parametrize(
    "build",
    [
        lambda app, header: chord(header, app.signature("work")),
        lambda app, header: group(header) | app.signature("work") | app.signature("work"),
        lambda app, header: group(header[0], group(header[1:3]), group(header[3:])),
        lambda app, header: group([dict(task) for task in header], app=app),
        lambda app, header: group([chord(header, app.signature("work"))]),
    ],
    ids=["chord", "chain", "nested", "dicts", "chord in a group"],
)
def test_the_groups_of_a_workflow_have_batches(app, member, requests, build):
    build(app, tasks(app, range(5))).apply_async()
    assert requests.lengths == [1, 4]
    assert stored(member) == list(range(5))


@pytest.mark.slow
def test_each_task_keeps_its_queue_priority_and_delay(app, member, requests):
    group(
        *tasks(app, [0]),
        *tasks(app, [1], countdown=600),
        *tasks(app, [2], queue="other"),
        *tasks(app, [3]),
        *tasks(app, [4], priority=5),
    ).apply_async()
    assert requests.lengths == [1, 4]
    assert (stored(member), stored(member, "other")) == ([4, 0, 3, 1], [2])
    assert member.internals.ask(calls.read_stats("celery/celery"))[0].delayed == 1


@pytest.mark.slow
def test_a_task_for_several_queues_overtakes_no_other(app, member, requests):
    news = Exchange("news", "topic")
    app.conf.task_queues = [Queue("celery", news, "#"), Queue("audit", news, "audit")]
    members = tasks(app, range(6), routing_key="plain")
    members[3].set(queue="audit", routing_key="audit")
    group(members).apply_async()
    # The first task goes alone. Task 3 ends a batch, and needs a request for each of its queues.
    tasks_by_request = [[0], [1, 2], [3], [3], [4, 5]]
    assert requests.lengths == [len(numbers) for numbers in tasks_by_request]
    assert (stored(member), stored(member, "audit")) == (list(range(6)), [3])


@pytest.mark.slow
def test_large_tasks_make_shorter_batches(app, member, requests, monkeypatch):
    monkeypatch.setattr(batches, "_SIZE_BYTES_MAX", 25_000)
    group([app.signature("work", [number, "x" * 10_000]) for number in range(5)]).apply_async()
    assert requests.lengths == [1, 2, 2]
    assert stored(member) == list(range(5))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("signal", "counts"),
    [
        (signals.before_task_publish, [0, 1, 2, 3]),
        (signals.after_task_publish, [1, 2, 3, 4]),
        (signals.task_sent, [1, 2, 3, 4]),
    ],
    ids=["before_task_publish", "after_task_publish", "task_sent"],
)
def test_a_signal_sees_each_earlier_task_stored(app, member, signal, counts):
    seen = []
    with connected(signal, lambda **_: seen.append(count_stored(member))):
        group(tasks(app, range(4))).apply_async()
    assert seen == counts


@pytest.mark.slow
def test_a_handler_that_is_connected_during_a_group_sees_its_tasks_stored(app, member):
    seen = []
    with ExitStack() as stack:
        handler = connected(signals.after_task_publish, lambda **_: seen.append(stored(member)))
        connecting = hooked(app, 2, lambda: stack.enter_context(handler))
        group(*tasks(app, [0, 1]), connecting, *tasks(app, [3])).apply_async()
    assert seen == [[0, 1, 2], [0, 1, 2, 3]]


@pytest.mark.slow
def test_an_event_follows_its_stored_task(app, member, monkeypatch):
    app.conf.task_send_sent_event = True
    seen = []
    publish = calls.publish
    monkeypatch.setattr(
        calls, "publish", lambda *args: seen.append(count_stored(member)) or publish(*args)
    )
    group(tasks(app, range(4))).apply_async()
    assert seen == [1, 2, 3, 4]


@pytest.mark.slow
def test_an_overridden_apply_async_returns_once_its_task_is_stored(app, member):
    seen = []

    class Noting(Task):
        def apply_async(self, *args, **options):
            result = super().apply_async(*args, **options)
            seen.append(count_stored(member))
            return result

    noting = app.task(name="noting", base=Noting, shared=False)(work)
    group(*tasks(app, [0, 1]), noting.s(2), *tasks(app, [3])).apply_async()
    assert seen == [3]


def wrap_send_task(app):
    send_task = app.send_task
    app.send_task = wraps(send_task)(lambda *args, **options: send_task(*args, **options))


@pytest.mark.slow
@pytest.mark.parametrize(
    "change",
    [
        wrap_send_task,
        lambda app: app.conf.update(task_routes=[lambda *_, **__: None]),
        lambda app: app.conf.update(task_protocol=1),
        lambda app: setattr(app.backend, "on_task_call", lambda *_: None),
    ],
    ids=["send_task", "router", "protocol 1", "backend"],
)
def test_an_application_with_its_own_way_to_send_has_no_batches(app, requests, change):
    change(app)
    group(tasks(app, range(4))).apply_async()
    assert requests.lengths == [1] * 4


@pytest.mark.slow
@pytest.mark.parametrize(
    "build",
    [
        lambda app: group(task for task in tasks(app, range(4))),
        lambda app: chord((task for task in tasks(app, range(4))), app.signature("work")),
        lambda app: group(*tasks(app, [0]), group(task for task in tasks(app, [1, 2, 3]))),
        lambda app: group(*tasks(app, [0, 1]), *tasks(app, [2], retry=False), *tasks(app, [3])),
        lambda app: group([task | app.signature("work") for task in tasks(app, range(4))]),
    ],
    ids=["generator", "lazy chord", "nested generator", "own retries", "chains"],
)
def test_other_groups_have_no_batches(app, member, requests, build):
    build(app).apply_async()
    assert requests.lengths == [1] * 4
    assert stored(member) == list(range(4))


@pytest.mark.slow
def test_a_table_of_routes_allows_batches(app, member, requests):
    app.conf.task_routes = {"work": {"queue": "other"}}
    group(tasks(app, range(5))).apply_async()
    assert requests.lengths == [1, 4]
    assert stored(member, "other") == list(range(5))


@pytest.mark.slow
def test_other_tasks_are_stored_at_once_in_the_middle_of_a_group(app, member):
    seen = []

    def send_others():
        app.send_task("work", [100], queue="other")
        thread = threading.Thread(target=group(tasks(app, [101, 102], queue="other")).apply_async)
        thread.start()
        thread.join()
        group(tasks(app, [103, 104], queue="other")).apply_async()
        seen.extend(stored(member, "other"))

    group(*tasks(app, [0, 1]), hooked(app, 2, send_others), *tasks(app, [3])).apply_async()
    assert seen == [100, 101, 102, 103, 104]
    assert stored(member) == list(range(4))


def test_a_group_for_another_broker_is_left_alone(app, requests):
    with app_with("cache+memory://") as other, other.connection_for_read() as connection:
        group(tasks(other, range(3), queue="test_groups")).apply_async()
        assert connection.default_channel.queue_purge("test_groups") == 3
    assert requests.lengths == []


@pytest.mark.slow
def test_a_full_queue_takes_the_same_tasks_as_without_batches(app, member, requests):
    def send_until_refused(members):
        with pytest.raises(OperationalError, match="limit of 12,000") as raised:
            group(members).apply_async()
        numbers = stored(member)
        app.control.purge()
        return numbers, str(raised.value).partition(":")[0]

    member.internals.ask(calls.set_limit("celery/celery", 12_000))
    in_batches = send_until_refused(tasks(app, range(20)))
    assert max(requests.lengths) == 4
    assert in_batches == send_until_refused(task for task in tasks(app, range(20)))
    assert in_batches[0] == list(range(len(in_batches[0])))


@pytest.mark.slow
def test_a_small_queue_takes_a_group_as_long_as_its_workers_keep_up(app, member, requests):
    purged_counts = []

    def send_and_drain(send):
        answer = send()
        purged_counts.append(member.internals.ask(calls.purge("celery/celery")))
        return answer

    member.internals.ask(calls.set_limit("celery/celery", 3000))
    requests.faults = dict.fromkeys(range(20), send_and_drain)
    group(tasks(app, range(9))).apply_async()
    assert sum(purged_counts) == 9


@pytest.mark.slow
@pytest.mark.parametrize("failing", [1, 2], ids=["full batch", "last batch"])
def test_the_retry_policy_repeats_a_batch_that_was_not_stored(app, member, requests, failing):
    requests.faults = {failing: OUTAGE, failing + 1: OUTAGE}
    group(tasks(app, range(8))).apply_async()
    assert stored(member) == list(range(8))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "attempts"), [({"retry": False}, 1), ({"retry_policy": {"max_retries": 1}}, 2)]
)
def test_a_group_ends_when_its_retry_policy_does(app, member, requests, options, attempts):
    requests.faults = dict.fromkeys(range(1, 1 + attempts), OUTAGE)
    with pytest.raises(OperationalError, match="no leader"):
        group(tasks(app, range(8))).apply_async(**options)
    assert requests.lengths == [1] + [4] * attempts
    assert stored(member) == [0]


@pytest.mark.slow
@pytest.mark.parametrize("kind", [TimedOutError, EntryTooLargeError])
def test_a_batch_with_an_unknown_outcome_is_not_repeated(app, member, requests, kind):
    error = kind("the leader has failed")
    error.outcome = Outcome.UNKNOWN
    requests.faults = {1: raising(error, is_stored=True)}
    with pytest.raises(OperationalError, match="the leader has failed"):
        group(tasks(app, range(8))).apply_async()
    assert stored(member) == list(range(5))


def test_a_retry_of_celery_does_not_repeat_such_a_batch_either(member, requests):
    requests.faults = {1: raising(TimedOutError("late", outcome=Outcome.UNKNOWN), is_stored=True)}
    sender = batches.Batches(cluster_for(None), 3)
    put = calls.put("celery/celery", b"task")
    for _ in range(2):
        sender.add(put, is_urgent=False)
    for _ in range(2):
        with pytest.raises(TimedOutError):
            sender.add(put, is_urgent=False)
    assert count_stored(member) == 3


@pytest.mark.slow
def test_a_policy_that_retries_any_error_repeats_only_one_task(app, member, requests):
    requests.faults = {1: raising(TimedOutError("late", outcome=Outcome.UNKNOWN), is_stored=True)}
    policy = {"retry_errors": (OperationalError,), "max_retries": 1}
    group(tasks(app, range(4))).apply_async(retry_policy=policy)
    assert stored(member) == [0, 1, 1, 2, 3]


@pytest.mark.slow
def test_tasks_go_one_by_one_if_the_cluster_refuses_a_batch(app, member, requests):
    requests.faults = {1: raising(EntryTooLargeError("too large")), 4: OUTAGE}
    group(tasks(app, range(8))).apply_async()
    assert requests.lengths == [1, 4] + [1] * 8
    assert stored(member) == list(range(8))


@pytest.mark.slow
def test_the_tasks_before_one_that_cannot_be_encoded_are_stored(app, member):
    with pytest.raises(EncodeError):
        group(tasks(app, [0, 1, 2, object(), 4])).apply_async()
    assert stored(member) == [0, 1, 2]


def test_an_error_says_if_those_tasks_could_not_be_stored_either(app, requests):
    requests.faults = {1: OUTAGE}
    with pytest.raises(OperationalError, match="no leader"):
        group(tasks(app, [0, 1, 2, object(), 4])).apply_async()


@pytest.mark.slow
@pytest.mark.parametrize("error", [SoftTimeLimitExceeded, KeyboardInterrupt])
def test_an_interrupted_group_sends_nothing_more(app, member, requests, error):
    requests.faults = {1: raising(error())}
    with pytest.raises(error):
        group(tasks(app, range(8))).apply_async()
    app.send_task("work", [100])
    assert stored(member) == [0, 100]
