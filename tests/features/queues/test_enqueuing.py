"""A message keeps its sender's trace beside its body, and only consumers that ask get it."""

import pytest
from msgspec import msgpack
from msgspec.structs import astuple

from harness.queues.queue_copy import QueueCopy
from rafthttp import Node
from rafthttp.features.queues import calls, operations, records
from rafthttp.features.queues.feature import QueueFeature
from rafthttp.features.queues.operations import Timely, UseQueues, with_trace

PUT = calls.put("q", b"body").operation


def traced_put(trace, **options):
    call = calls.put("q", b"body", **options)
    return call.with_operation(with_trace(call.operation, trace))


def held(copy):
    return [(message.body, message.trace) for message in copy.consumer("a").held.values()]


def test_a_trace_outlasts_snapshots_a_delay_a_retry_a_lost_worker_and_a_dead_letter():
    copy = QueueCopy()
    copy.ask(traced_put("first", delay=5, key="k"))
    copy.ask(traced_put("a duplicate", key="k"))
    assert copy.state.queued_bytes == records.MESSAGE_COST_BYTES + len("body" + "k" + "first")
    copy.restart()
    copy.start("a", 5)
    copy.wait(5)
    copy.end("a", "retry")
    copy.lose("a")
    copy.start("a", 5)
    copy.end("a", "dead")
    copy.restart()
    assert copy.ask(calls.revive("q")) == 1
    assert held(copy) == [(b"body", "first")]
    copy.end("a")
    assert (copy.state.queued_bytes, copy.state.dead_bytes) == (0, 0)


def test_no_trace_is_stored_until_its_version_is_active():
    copy = QueueCopy(version=records.TRACES_SINCE - 1)
    copy.ask(traced_put("early"))
    copy.restart()
    copy.upgrade()
    copy.ask(traced_put("late"))
    copy.start("a", 5)
    assert held(copy) == [(b"body", ""), (b"body", "late")]


@pytest.mark.parametrize("plain", [PUT, Timely(7, PUT)])
def test_a_client_sends_the_trace_beside_its_operation(plain):
    traced = with_trace(plain, "trace")
    request = UseQueues.of(calls.QueueCall(traced, int), None)
    assert (request.operation, request.trace) == (operations.encode(plain), "trace")
    assert msgpack.decode(msgpack.encode(request), type=UseQueues).read_operation() == traced


async def test_only_a_consumer_that_asks_gets_the_trace():
    async with Node() as node:

        def ask(operation, result_type=int):
            return node._ask(calls.QueueCall(operation, result_type))

        await node._ask(traced_put("trace"))
        fence = await ask(operations.Join("consumer/a", "n1", 60.0))
        await ask(
            operations.Update("consumer/a", fence, 1, ({"q": 0}, 1), [], [], False, 1, False, False)
        )
        (plain,) = await ask(operations.Receive("consumer/a", fence, 0), list)
        (traced,) = await ask(operations.ReceiveTraced("consumer/a", fence, 0), list)
    assert operations.Received(*plain) == operations.Received(plain[0], 1, "q", b"body", 0, 0, 1)
    assert traced == [*astuple(operations.Received(*plain))[:-1], "trace"]


async def test_a_repeated_request_with_another_trace_is_the_same_request():
    async with Node() as node:
        await node.cache.set("activates", "the version")
        queues = node._features("a test")[QueueFeature]
        number = (await node.open_session()).begin()
        for trace in ("first", "second"):
            answer = await queues.answer(with_trace(PUT, trace), 60, number, "")
            assert answer == operations.answer_with(1)
        (message,) = queues._state.message_queues["q"].waiting.values()
    assert message.trace == "first"
