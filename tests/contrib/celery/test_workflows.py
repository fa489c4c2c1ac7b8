"""A dead letter ends each shape of workflow. The tests take the messages as a worker does."""

from functools import partial

import pytest
from celery import chain, chord, group
from celery.exceptions import TaskError
from celery.result import GroupResult
from kombu import pools

from harness import celery_results
from harness.celery_results import app_with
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
    "chain in header": lambda step: chord([step() | step(), step()], step()),
    "group in header": lambda step: chord([step() | group(step(), step()), step()], step()),
    "chord in header": lambda step: chord([chord([step(), step()], step()), step()], step()),
    "later chord in header": lambda step: chord(
        [chain(step(), chord([step(), step()], step())), step()], step()
    ),
}


@pytest.mark.parametrize(
    ("shape", "backend"),
    [*((shape, "rafthttp://") for shape in SHAPES), ("group", "file://{}"), ("chord", "file://{}")],
)
def test_the_last_results_of_a_workflow_fail(member, tmp_path, request, shape, backend):
    request.addfinalizer(pools.reset)
    with app_with(backend.format(tmp_path), broker_url="rafthttp://") as app:
        result = SHAPES[shape](lambda: app.signature("work")).delay()
        with app.connection_for_read() as connection:
            while message := connection.default_channel.basic_get("celery", no_ack=True):
                fail_task(app, read_request(app, message), TaskError("dead"))
        results = result.results if isinstance(result, GroupResult) else [result]
        assert {last.state for last in results} == {"FAILURE"}


@pytest.mark.filterwarnings("ignore:task_allow_error_cb_on_chord_header")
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
