"""A worker notes when the function of a task runs, and the application sees no difference."""

import copy
import inspect

import pytest
from celery import Celery

from rafthttp.contrib.celery.follow_ups import continuing, mark_fan_out, room_options


def charge(self, amount: int = 2, *, currency="EUR"):
    """Return the room of a message that this task would send."""
    return room_options({})


def describe(function):
    return (
        inspect.getcallargs(function, 1),
        inspect.getfullargspec(function),
        inspect.signature(function),
        inspect.getsource(function),
        inspect.ismethod(function),
        inspect.isfunction(function),
        function.__code__,
        function.__doc__,
        function.__module__,
        function.__qualname__,
        inspect.ismethod(function) or copy.deepcopy(function) is function,
    )


@pytest.mark.parametrize("bind", [False, True])
@pytest.mark.parametrize("autoretry_for", [(), (OSError,)])
def test_the_function_of_a_task_looks_as_in_a_producer(bind, autoretry_for):
    with Celery(set_as_current=False) as app:
        task = app.task(charge, bind=bind, autoretry_for=autoretry_for, shared=False)
        in_producer = describe(task.run)
        mark_fan_out(app)
        assert describe(task.run) == in_producer
        with continuing():
            assert task.run(1) == {"is_follow_up": True}
