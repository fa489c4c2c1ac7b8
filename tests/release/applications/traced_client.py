"""Sends letters to `post_office.py` in the trace 7, or takes one as a worker does."""

import sys
from queue import SimpleQueue

from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider

from rafthttp import Client
from rafthttp.client.features.queues import ClientConsumer
from rafthttp.contrib.opentelemetry import RaftHttpInstrumentor
from rafthttp.features.queues.arguments import TaskSignature


def send(task, text):
    RaftHttpInstrumentor().instrument(tracer_provider=TracerProvider())
    with trace.use_span(trace.NonRecordingSpan(trace.SpanContext(7, 1, is_remote=True))):
        client.enqueue(task, text)
        client.enqueue(task, text, delay=0.5)


def fetch(text: str): ...


def take(task, text):
    deliveries = SimpleQueue()
    consumer = ClientConsumer(client, deliveries.put)
    consumer.set_prefetch([f"task/{task}"], 1)
    signature = TaskSignature(task, fetch)
    assert signature.read(deliveries.get(timeout=60).body, signature.method.table) == (text,)
    consumer.close()


action, member, *arguments = sys.argv[1:]
with Client([member], timeout=60) as client:
    {"send": send, "take": take}[action](*arguments)
