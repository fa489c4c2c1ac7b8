"""A task says what to write in place of Celery's methods, and otherwise passes for its function."""

import copy
import inspect
import pickle
import typing
from unittest import mock

import pytest

from rafthttp import Node, StateMachine

node = Node(StateMachine)


@node.task
async def receipt(order: int, *, self: str = "") -> int:
    """Send a receipt."""
    return order


def remind(seat: str) -> str:
    return seat


@pytest.mark.parametrize("name", ["delay", "apply_async", "delay_on_commit", "s", "si", "enqueue"])
def test_the_methods_of_other_libraries_say_what_to_write(name):
    with pytest.raises(AttributeError, match=r"Write: await node.enqueue\(receipt, \.\.\.\)"):
        getattr(receipt, name)(1)
    assert not hasattr(receipt, name)


async def test_a_task_passes_for_its_function():
    assert await receipt(1, self="ann") == 1
    assert inspect.isfunction(receipt)
    assert inspect.iscoroutinefunction(receipt)
    assert list(inspect.signature(receipt).parameters) == ["order", "self"]
    assert typing.get_type_hints(receipt)["order"] is int
    assert inspect.getsource(receipt).startswith("@node.task")
    assert (receipt.__name__, receipt.__doc__) == ("receipt", "Send a receipt.")
    assert receipt.__module__ == __name__
    assert await mock.create_autospec(receipt, return_value=2)(1) == 2


def test_a_function_that_is_declared_after_its_definition_equals_its_task():
    task = Node(StateMachine).task(remind)
    assert task == remind
    assert pickle.loads(pickle.dumps(task)) is remind


def test_a_task_is_copied_compared_and_bound_like_its_function():
    def local(seat: str) -> str:
        return seat

    reminder = Node(StateMachine).task(local)
    assert {local: 1}[reminder] == 1
    assert pickle.loads(pickle.dumps(receipt)) is receipt
    assert copy.copy(receipt) is copy.deepcopy(receipt) is receipt
    seat = type("Seat", (), {"remind": reminder})()
    assert seat.remind() is seat


def test_a_program_may_give_a_task_a_delay_of_its_own():
    with mock.patch.object(receipt, "delay", create=True, return_value=7):
        assert receipt.delay() == 7
    assert not hasattr(receipt, "delay")
