"""A message needs version 20 only if it has a value that raft-http 0.13 cannot read."""

from collections import OrderedDict
from dataclasses import dataclass
from typing import Any, Self

import pytest

from rafthttp.features.queues import operations
from rafthttp.features.queues.arguments import TaskSignature, build_enqueue_call
from rafthttp.features.queues.subscription import build_publish_call
from rafthttp.state.builtin.versions import READ_ANNOTATIONS_SINCE
from rafthttp.state.sessions.client_versions import Versions
from rafthttp.state.since import version_of

KEEP = sentinel("KEEP")
VERSIONS = Versions(1, 1)


@dataclass
class Item:
    count: int


@dataclass
class Box[T = Item]:
    content: T


@dataclass
class BoundBox[T: Item = Item]:
    content: T


@dataclass
class Link:
    item: Item
    next: Self | None


@dataclass
class Change:
    limit: int | KEEP = KEEP


@dataclass
class Ping:
    pass


type Row[T = Box[Item]] = list[T]


def enqueue(task, value):
    return build_enqueue_call(task, [value], {}, 0, None, 0, None, VERSIONS).operation


def is_held_back(operation):
    return version_of(operations.find_newest(operation)) >= READ_ANNOTATIONS_SINCE


@pytest.mark.parametrize(
    ("annotation", "value", "is_new"),
    [
        (Any, [frozendict(tea=2)], True),
        (int | KEEP, KEEP, True),
        (int | KEEP, 5, False),
        (Change, Change(), True),
        (Change, Change(5), False),
        (Box, Box(Item(1)), True),  # only the default of T names Item
        (Row, [Box(Item(1))], True),
        (Row, [], False),
        (Box | Item, Box(Item(1)), False),
        (BoundBox, BoundBox(Item(1)), False),  # 0.13 has found the class of a bound
        (Link, Link(Item(1), Link(Item(2), None)), False),
    ],
)
def test_a_task_is_held_back_if_its_signature_lacked_a_class(annotation, value, is_new):
    def task(value: annotation): ...

    assert is_held_back(enqueue(TaskSignature("task", task), value)) == is_new


@pytest.mark.parametrize(
    ("value", "is_new"),
    [
        ([KEEP], True),
        (Change(), True),
        (frozendict(), True),
        (Change(5), False),
        (Box(Item(1)), False),  # without annotations, 0.13 has written the same
        ([Ping(), {"v": []}], False),  # no attributes, and the last bytes of a sentinel
        ([OrderedDict(), (), {"v": []}, Box([])], False),
    ],
)
def test_a_message_without_a_signature_is_held_back_for_its_kinds_of_values(value, is_new):
    assert is_held_back(enqueue("task", value)) == is_new
    assert is_held_back(build_publish_call("topic", value, VERSIONS).operation) == is_new


def test_such_a_task_keeps_its_trace_and_its_version_with_a_delay():
    timely = operations.Timely(0, enqueue("task", KEEP))
    sent, _ = operations.split_trace(operations.with_trace(timely, "trace"))
    received = operations.UseQueues(operations.encode(sent), None, False).read_operation()
    assert received.change.trace == "trace"
    assert is_held_back(received)
