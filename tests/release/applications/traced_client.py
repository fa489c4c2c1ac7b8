"""Sends letters to `post_office.py` in the trace 7, or takes one as a worker does."""

import sys
from queue import SimpleQueue

from rafthttp import Client
from rafthttp.client.features.queues import ClientConsumer
from rafthttp.features.queues.arguments import write_body


def send(task, text):
    client.enqueue(task, text)
    client.enqueue(task, text, delay=0.5)


def send_traced(task, text):
    from opentelemetry import trace
    from opentelemetry.sdk.trace import TracerProvider

    from rafthttp.contrib.opentelemetry import RaftHttpInstrumentor

    RaftHttpInstrumentor().instrument(tracer_provider=TracerProvider())
    with trace.use_span(trace.NonRecordingSpan(trace.SpanContext(7, 1, is_remote=True))):
        send(task, text)


def take(task, text):
    deliveries = SimpleQueue()
    consumer = ClientConsumer(client, deliveries.put)
    consumer.set_prefetch([f"task/{task}"], 1)
    assert deliveries.get(timeout=60).body == write_body([text], {})
    consumer.close()


action, member, *arguments = sys.argv[1:]
with Client([member], timeout=60) as client:
    {"send": send, "send_traced": send_traced, "take": take}[action](*arguments)
