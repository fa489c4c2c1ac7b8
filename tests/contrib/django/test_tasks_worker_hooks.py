"""Each run of one of Django's tasks has its own scope of Sentry, context variables and trace."""

import pytest

from harness.pages import block
from harness.processes.sentry import run_beside_sentry

pytestmark = pytest.mark.wide

CHORES = """
from contextvars import ContextVar
import sentry_sdk
from django.core.cache import cache, caches
from django.tasks import base, task_backends

tenant = ContextVar("tenant", default=None)
used_backends = []

def work(name):
    sentry_sdk.capture_message(f"begins for {tenant.get()}")
    tenant.set(name)
    sentry_sdk.set_user({"id": name})
    used_backends.extend([caches["default"], task_backends["other"]])
    cache.get("key")
    raise LookupError(name)

@base.task
def blocking(name):
    work(name)

@base.task
async def coroutine(name):
    work(name)
"""

SITE = """
import threading, time, django
from django.conf import settings

settings.configure(
    SECRET_KEY="for this test",
    TASKS=dict.fromkeys(["default", "other"], {"BACKEND": "rafthttp.contrib.django.Tasks"}),
    CACHES={
        "broken": {"BACKEND": "no.Such"},
        "default": {"BACKEND": "rafthttp.contrib.django.Cache"},
    },
)
django.setup()

import chores
from django.tasks import signals, task_backends
from rafthttp.contrib.django.tasks_worker import DjangoWorker

backend = task_backends["default"]

def work_off(count):
    finished = threading.Semaphore(0)
    signals.task_finished.connect(lambda **_: finished.release(), weak=False)
    worker = DjangoWorker(backend, ["default"], concurrency=1)
    thread = threading.Thread(target=worker.run)
    thread.start()
    for _ in range(count):
        finished.acquire()
    worker.stop()
    thread.join()
"""


@pytest.fixture
def run_site(tmp_path, monkeypatch):
    monkeypatch.setenv("RAFTHTTP_ROLE", "test")
    (tmp_path / "chores.py").write_text(CHORES)
    set_up = block("docs/operate/metrics.md", "sentry_sdk.init")
    return lambda program: run_beside_sentry(set_up + SITE + program, tmp_path)


FOUR_USERS = """
chores.blocking.enqueue("ada")
chores.coroutine.enqueue("bob")
chores.coroutine.enqueue("cy")
chores.blocking.enqueue("di")
work_off(4)
result = {
    "events": [
        (event.get("message") or event["exception"]["values"][-1]["value"], event.get("user"))
        for event in events
    ],
    "traces": len({event["contexts"]["trace"]["trace_id"] for event in events}),
    "backends": len(set(map(id, chores.used_backends))),
}
"""


def test_a_run_inherits_the_threads_back_ends_but_nothing_of_the_run_before(run_site):
    result = run_site(FOUR_USERS)
    assert result["events"] == [
        event
        for name in ("ada", "bob", "cy", "di")
        for event in (["begins for None", None], [name, {"id": name}])
    ]
    assert (result["traces"], result["backends"]) == (4, 2)


DEAD_LETTERS = """
from queue import SimpleQueue
from rafthttp.client.features.queues import ClientConsumer

def receive(task_result, **_):
    result.append(chores.tenant.get())
    chores.tenant.set(task_result.args[0])

result = []
signals.task_finished.connect(receive)
deliveries = SimpleQueue()
consumer = ClientConsumer(backend.internals.cluster.client, deliveries.put, takes_reports=True)
consumer.set_prefetch(["django/default"], 2)
for name in ("ada", "bob"):
    chores.blocking.enqueue(name)
    while (delivery := deliveries.get()).is_report:
        pass
    consumer.dead_letter(delivery.number, error="its worker has crashed")
consumer.close()
work_off(2)
"""


def test_the_receivers_of_a_dead_letter_have_their_own_variables(run_site):
    assert run_site(DEAD_LETTERS) == [None, None]


TWO_REQUESTS = """
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from rafthttp.contrib.opentelemetry import RaftHttpInstrumentor

exporter = InMemorySpanExporter()
provider = TracerProvider()
provider.add_span_processor(SimpleSpanProcessor(exporter))
RaftHttpInstrumentor().instrument(tracer_provider=provider)
for task in (chores.blocking, chores.coroutine):
    with provider.get_tracer("site").start_as_current_span(task.name):
        task.enqueue("ada")
work_off(2)
spans = {span.context.span_id: span for span in exporter.get_finished_spans()}

def path(span):
    return f"{path(spans[span.parent.span_id])} > {span.name}" if span.parent else span.name

result = {
    "paths": sorted(map(path, spans.values())),
    "runs": [
        (span.attributes["rafthttp.task.name"], span.attributes["error.type"])
        for span in spans.values() if span.name.startswith("process")
    ],
}
"""


def test_one_trace_leads_from_a_request_into_its_task(run_site):
    result = run_site(TWO_REQUESTS)
    steps = ["send django/default", "process django/default", "get django/other"]
    assert result["paths"] == [
        " > ".join([request, *steps[:depth]])
        for request in ("blocking", "coroutine")
        for depth in range(4)
    ]
    assert result["runs"] == [
        ["chores.blocking", "LookupError"],
        ["chores.coroutine", "LookupError"],
    ]
