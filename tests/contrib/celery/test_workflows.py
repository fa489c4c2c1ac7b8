"""A dead letter ends each shape of workflow. The tests take the messages as a worker does."""

from functools import partial

import pytest
from celery import chain, chord, group
from celery.exceptions import Ignore, TaskError
from celery.result import GroupResult
from kombu import pools

from harness.queues import celery_results
from harness.queues.celery_results import app_with
from harness.suite.sizes import some_quick
from rafthttp.contrib.celery.failures import fail_task, read_request

member = celery_results.member

SHAPES = {
    "group": lambda step: chain(step(), group(step(), step())),
    "group of chains": lambda step: chain(step(), group(step() | step(), step())),
    "chord": lambda step: chain(step(), chord([step(), step()], step())),
    "chord and task": lambda step: chain(step(), chord([step(), step()], step()), step()),
    "task after callback": lambda step: chain(
        chord([step(), step()], step()), step(), app=step().app
    ),
    "chain as callback": lambda step: chord([step(), step()], step() | step()),
    "group as callback": lambda step: chord([step(), step()], group(step(), step())),
    "tasks after group": lambda step: group(step(), step()) | step() | step(),
    "two groups": lambda step: group(step(), step()) | group(step(), step()) | step(),
    "chain": lambda step: step() | step() | step(),
    "two groups in header": lambda step: chord(
        [group(step(), step()) | group(step(), step()) | step(), step()], step()
    ),
    "chord with chain in header": lambda step: chord(
        [chord([step(), step()], step() | step()), step()], step()
    ),
    "chain in header": lambda step: chord([step() | step(), step()], step()),
    "group in header": lambda step: chord([step() | group(step(), step()), step()], step()),
    "chord in header": lambda step: chord([chord([step(), step()], step()), step()], step()),
    "later chord in header": lambda step: chord(
        [chain(step(), chord([step(), step()], step())), step()], step()
    ),
}


REPLACEMENTS = {
    "task": lambda step: step(),
    "group": lambda step: group(step(), step()),
    "chain": SHAPES["chain"],
    "chord": SHAPES["chain as callback"],
    "two groups": SHAPES["two groups"],
}
pytestmark = pytest.mark.filterwarnings("ignore:task_allow_error_cb_on_chord_header")


@pytest.fixture
def app(member):
    with app_with(broker_url="rafthttp://") as app:
        yield app
    pools.reset()


def build(app, shape):
    return shape(lambda: app.signature("work"))


def take_requests(app):
    with app.connection_for_read() as connection:
        while message := connection.default_channel.basic_get("celery", no_ack=True):
            yield read_request(app, message)


def fail_all(app, requests):
    for request in requests:
        fail_task(app, request, TaskError("dead"))


def last_states(result):
    results = result.results if isinstance(result, GroupResult) else [result]
    return {last.state for last in results}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("shape", "backend", "protocol"),
    [
        *((shape, "rafthttp://", 2) for shape in SHAPES),
        ("group", "file://{}", 2),
        ("chord", "file://{}", 2),
        ("chain", "rafthttp://", 1),
        ("chain in header", "rafthttp://", 1),
    ],
)
def test_the_last_results_of_a_workflow_fail(app, tmp_path, shape, backend, protocol):
    app.conf.update(result_backend=backend.format(tmp_path), task_protocol=protocol)
    result = build(app, SHAPES[shape]).delay()
    fail_all(app, take_requests(app))
    assert last_states(result) == {"FAILURE"}


@pytest.mark.slow
@pytest.mark.parametrize("shape", ["chain", "group", "chord", "chain in header"])
def test_an_expired_task_ends_its_workflow(app, shape):
    result = build(app, SHAPES[shape]).delay()
    for request in take_requests(app):
        app.backend.mark_as_revoked(request.id, "expired", request)
    assert last_states(result) == {"FAILURE" if shape == "chain in header" else "REVOKED"}


@pytest.mark.slow
def test_a_chain_goes_on_if_its_expired_task_had_succeeded(app):
    result = build(app, SHAPES["chain"]).delay()
    [request] = take_requests(app)
    app.backend.mark_as_done(request.id, 1)
    app.backend.mark_as_revoked(request.id, "expired", request)
    assert result.state == "PENDING"


@pytest.mark.parametrize("replacement", some_quick(REPLACEMENTS, every=5))
@pytest.mark.parametrize("shape", ["chain", "chord", "tasks after group", "chain in header"])
def test_a_failed_replacement_ends_its_workflow(app, shape, replacement):
    @app.task(name="work", shared=False)
    def work(*_):
        pass

    result = build(app, SHAPES[shape]).delay()
    requests = take_requests(app)
    work.push_request(**vars(next(requests)))
    with pytest.raises(Ignore):
        work.replace(build(app, REPLACEMENTS[replacement]))
    fail_all(app, requests)
    assert last_states(result) == {"FAILURE"}


@pytest.mark.parametrize(
    "shape", some_quick(sorted(SHAPES.keys() - {"group as callback"}), every=5)
)
def test_the_error_callback_of_a_workflow_runs_once(app, shape):
    alarms = []

    @app.task(shared=False)
    def alarm(_request, error, _traceback):
        alarms.append(error)

    build(app, SHAPES[shape]).on_error(alarm.s()).delay()
    fail_all(app, take_requests(app))
    assert len(alarms) == 1


@pytest.mark.slow
def test_a_chord_fails_although_its_error_callback_exits(app):
    @app.task(shared=False)
    def leave(_request, _error, _traceback):
        raise SystemExit

    result = build(app, SHAPES["two groups"]).on_error(leave.s()).delay()
    fail_all(app, take_requests(app))
    assert result.state == "FAILURE"


@pytest.mark.wide
@pytest.mark.parametrize("has_chain", [False, True], ids=["task", "chain"])
def test_each_error_callback_of_nested_chords_is_sent_once(member, request, has_chain):
    request.addfinalizer(pools.reset)
    with app_with("rafthttp://", broker_url="rafthttp://") as app:
        step = partial(app.signature, "work")
        inner = chord([step(), step()], step() | step() if has_chain else step())
        inner.link_error(app.signature("inner"))
        outer = chord([inner, step()], step())
        outer.link_error(app.signature("outer"))
        result = outer.delay()
        names = []
        with app.connection_for_read() as connection:
            while message := connection.default_channel.basic_get("celery", no_ack=True):
                names.append(message.headers["task"])
                fail_task(app, read_request(app, message), TaskError("dead"))
        assert names == ["work", "work", "work", "inner", "outer"]
        assert result.state == "FAILURE"
