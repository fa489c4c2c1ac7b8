"""Spans, with OpenTelemetry's real SDK and an exporter in memory."""

import asyncio
import inspect
import os
import sys
from functools import partial
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace

import httpx
import pytest
from django.conf import UserSettingsHolder, global_settings, settings
from fastapi import FastAPI
from limits.storage import storage_from_string
from opentelemetry import baggage, context, trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode

import rafthttp.contrib.limits  # noqa: F401 - registers the scheme
from harness.pages import block, run_python
from harness.processes.program import Program
from harness.servers.ports import free_ports
from harness.servers.typed_nodes import TypedNodes
from harness.waiting import until
from rafthttp import (
    AsyncClient,
    Client,
    Node,
    StateMachine,
    TimedOutError,
    command,
    migration,
    query,
)
from rafthttp.contrib import cachelib, clients, django
from rafthttp.contrib.opentelemetry import RaftHttpInstrumentor
from rafthttp.features import tracing
from rafthttp.features.queues import runner

GUIDE = "docs/operate/metrics.md"
PRIVATE = "private"
"""Every key, argument and value of these tests has this text."""


class Shop(StateMachine):
    orders: list[str]

    @command
    def order(self, item: str) -> int:
        self.orders.append(item)
        return len(self.orders)

    @command
    def refuse(self, item: str) -> None:
        raise LookupError(item)

    @command
    def order_receipt(self) -> None:
        with tracing.call_span("inside"), tracing.send_span("inside"):
            self.enqueue("receipt")

    @query
    def count(self) -> int:
        return len(self.orders)


class Spans:
    def __init__(self):
        self.exporter = InMemorySpanExporter()
        self.provider = TracerProvider(shutdown_on_exit=False)
        self.provider.add_span_processor(SimpleSpanProcessor(self.exporter))
        self.start = self.provider.get_tracer("test").start_as_current_span
        self.all = self.exporter.get_finished_spans

    def names(self):
        return [span.name for span in self.all()]

    def named(self, name):
        return [span for span in self.all() if span.name == name]

    async def wait_for(self, name, count=1):
        await until(lambda: len(self.named(name)) >= count, f"{count} spans {name}")
        return self.named(name)


@pytest.fixture
def spans():
    spans = Spans()
    RaftHttpInstrumentor().instrument(tracer_provider=spans.provider)
    yield spans
    RaftHttpInstrumentor().uninstrument()
    for span in spans.all():
        assert PRIVATE not in span.to_json()


def is_child(span, parent):
    ids = parent.get_span_context()
    return (span.context.trace_id, span.parent.span_id) == (ids.trace_id, ids.span_id)


async def run(method, *args, **kwargs):
    if inspect.iscoroutinefunction(method):
        return await method(*args, **kwargs)
    return await asyncio.to_thread(method, *args, **kwargs)


@pytest.mark.parametrize("kind", [Node, Client, AsyncClient])
async def test_each_call_makes_one_span_in_the_trace_of_its_caller(spans, kind):
    node = Node(Shop)
    node.task(name="receipt")(lambda item: None)

    def lock_on_thread():
        with caller.lock(PRIVATE):
            assert spans.names()[-1] == "lock", "the span ends before the block"

    async with node:
        caller = node if kind is Node else kind(node)
        with spans.start("request") as request:
            await run(caller.call, Shop.order, PRIVATE)
            await run(caller.call_once, PRIVATE, Shop.order, PRIVATE)
            await (node.read() if kind is Node else run(caller.call_stale, Shop.count))
            with pytest.raises(LookupError, match=PRIVATE):
                await run(caller.call, Shop.refuse, PRIVATE)
            await run(caller.cache.set, PRIVATE, PRIVATE)
            await run(caller.cache.get, PRIVATE)
            if kind is Client:
                await run(lock_on_thread)
            else:
                async with caller.lock(PRIVATE):
                    assert spans.names()[-1] == "lock"
            await run(caller.lock_holder, PRIVATE)
            await run(caller.publish, PRIVATE, PRIVATE)
            await run(caller.cancel_task, "receipt", key=PRIVATE)
            number = await run(caller.enqueue, "receipt", PRIVATE, key=PRIVATE)
        (process,) = await spans.wait_for("process task/receipt")
        if caller is not node:
            await run(caller.close)
    calls = {span.name: span for span in spans.all() if span.parent and is_child(span, request)}
    assert list(calls) == [
        *("call Shop.order", "call_once Shop.order"),
        "read" if kind is Node else "call_stale Shop.count",
        *("call Shop.refuse", "set default", "get default", "lock", "lock_holder", "publish"),
        *("cancel_task", "send task/receipt"),
    ]
    assert len(spans.all()) == len([*calls, request, process])
    assert [name for name, span in calls.items() if not span.status.is_ok] == ["call Shop.refuse"]
    assert calls["call Shop.refuse"].attributes == {
        "db.system.name": "rafthttp",
        "db.operation.name": "call",
        "db.stored_procedure.name": "Shop.refuse",
        "error.type": "LookupError",
    }
    assert calls["get default"].attributes["db.namespace"] == "default"
    assert calls["get default"].kind is SpanKind.CLIENT
    assert calls["publish"].kind is SpanKind.CLIENT  # its context reaches no subscriber
    send = calls["send task/receipt"]
    assert (send.kind, process.kind) == (SpanKind.PRODUCER, SpanKind.CONSUMER)
    assert is_child(process, send)
    assert [link.context.span_id for link in process.links] == [send.context.span_id]
    for span, operation in ((send, "send"), (process, "process")):
        assert span.attributes == {
            "messaging.system": "rafthttp",
            "messaging.operation.name": operation,
            "messaging.operation.type": operation,
            "messaging.destination.name": "task/receipt",
            "messaging.message.id": str(number),
        }


async def test_reads_make_one_span_each_until_tracing_is_turned_off(spans):
    async with Node(Shop) as node:
        for _ in range(2):
            await node.call(Shop.count)
            await node.linearizable()
            await node.read_index()
            RaftHttpInstrumentor().uninstrument()
    assert spans.names() == ["call Shop.count", "linearizable", "read_index"]


async def test_a_lock_that_is_not_free_names_only_the_class_of_its_error(spans):
    async with Node() as node, AsyncClient(node) as client, node.lock(PRIVATE):
        with pytest.raises(TimedOutError, match=PRIVATE):
            await asyncio.create_task(client.lock(PRIVATE, timeout=0).__aenter__())
    assert spans.all()[-1].attributes["error.type"] == "rafthttp.TimedOutError"


async def test_a_key_that_is_repeated_in_another_trace_is_the_same_request(spans):
    async with Node(Shop) as node:
        assert [await node.call_once("key", Shop.order, "tea") for _ in range(2)] == [1, 1]
    assert len({span.context.trace_id for span in spans.all()}) == 2


async def test_each_attempt_on_a_thread_continues_the_trace(spans, monkeypatch):
    monkeypatch.setattr(runner, "pause_after", lambda _: 0)
    node = Node()

    @node.task(attempts=2)
    def receipt() -> None:
        with spans.start("mail"):
            pass
        raise LookupError(PRIVATE)

    async with node:
        await node.enqueue(receipt)
        attempts = await spans.wait_for("process task/receipt", 2)
    for attempt, mail in zip(attempts, spans.named("mail"), strict=True):
        assert is_child(attempt, *spans.named("send task/receipt"))
        assert is_child(mail, attempt)
        assert attempt.status.status_code is StatusCode.ERROR
        assert attempt.attributes["error.type"] == "LookupError"


async def test_a_timeout_fails_the_span_of_a_run(spans):
    node = Node()

    @node.task(attempts=1, timeout=0.01)
    async def hang() -> None:
        await asyncio.Event().wait()

    async with node:
        await node.enqueue(hang)
        (attempt,) = await spans.wait_for("process task/hang")
    assert attempt.attributes["error.type"] == "TimeoutError"


async def test_a_job_and_the_task_of_a_command_begin_traces_and_nothing_else_does(spans):
    node = Node(Shop)
    node.task(name="receipt")(lambda: None)

    @node.job(once=True)
    async def open_shop(lock):
        await node.call(Shop.order_receipt)

    with spans.start("the request that starts the node"):
        async with node:
            (job,) = await spans.wait_for("run job/open_shop")
            (task,) = await spans.wait_for("process task/receipt")
        assert sorted(spans.names()) == ["call Shop.order_receipt", task.name, job.name]
    assert (job.parent, task.parent) == (None, None)
    assert is_child(*spans.named("call Shop.order_receipt"), job)


@pytest.mark.parametrize(("vendors", "kept_vendors"), [(2, 2), (6, 0)])
async def test_a_task_gets_sampling_and_a_short_tracestate_but_no_baggage(
    spans, vendors, kept_vendors
):
    state = trace.TraceState([(f"vendor{number}", "a b" * 70) for number in range(vendors)])
    unsampled = trace.NonRecordingSpan(trace.SpanContext(7, 8, True, trace_state=state))
    node = Node()
    seen = []

    @node.task
    async def receipt() -> None:
        ids = trace.get_current_span().get_span_context()
        seen.append((ids.trace_id, len(ids.trace_state), dict(baggage.get_all())))

    token = context.attach(baggage.set_baggage("user", "ann", trace.set_span_in_context(unsampled)))
    async with node:
        await node.enqueue(receipt)
        await until(lambda: seen, "the task runs")
    context.detach(token)
    assert seen == [(7, kept_vendors, {})]
    assert spans.names() == []


@pytest.mark.slow
def test_the_adapters_make_spans_also_for_local_reads(spans, monkeypatch, request):
    request.addfinalizer(partial(setattr, settings, "_wrapped", settings._wrapped))
    settings._wrapped = UserSettingsHolder(global_settings)
    settings.SECRET_KEY = "secret"
    with Node() as node:
        monkeypatch.setattr(clients, "find_members", lambda *_: node)
        cache = django.Cache("", {})
        cache.set(PRIVATE, PRIVATE)
        assert asyncio.run(cache.aget(PRIVATE)) == PRIVATE
        with cache.lock(PRIVATE):
            cachelib.Cache("secret").add(PRIVATE, PRIVATE)
        storage_from_string("rafthttp://").incr(PRIVATE, 60)
        assert spans.names() == [
            "set django/other",
            "get django/other",
            "lock",
            "add cachelib",
            "incr limits",
        ]

        reader = SimpleNamespace(find=lambda namespace, keys: [None])
        monkeypatch.setattr(cache._cluster, "reader", lambda: reader)
        monkeypatch.setattr(cache._cluster.blocking, "_reader", lambda: reader)
        spans.exporter.clear()
        assert cache.get(PRIVATE, "the table lacks it") == "the table lacks it"
        assert spans.names() == ["get django/other"]


@pytest.mark.slow
def test_celerys_own_upkeep_makes_no_spans(spans, monkeypatch):
    from celery import Celery

    from rafthttp.contrib.celery.beat_lock import BeatLock
    from rafthttp.contrib.celery.routes import Bindings, QueueBinding

    with Node() as node, Celery(broker="rafthttp://", set_as_current=False, fixups=[]) as app:
        monkeypatch.setattr(clients, "find_members", lambda *_: node)
        beat = BeatLock(app, lambda: beat.cluster.blocking.get("after the takeover"))
        beat._wait_for_lock()
        beat._release_lock()
        Bindings(beat.cluster, "").add(QueueBinding("exchange", "direct", "key", "queue"))
    assert spans.names() == ["get default"]


@pytest.mark.wide
async def test_one_trace_leads_from_a_request_to_a_task_on_another_member(
    spans, tmp_path, monkeypatch
):
    from opentelemetry.instrumentation.fastapi import FastAPIInstrumentor

    RaftHttpInstrumentor().uninstrument()
    with monkeypatch.context() as patch:  # the global provider can be set only once
        patch.setattr(trace, "get_tracer_provider", lambda: spans.provider)
        await run_python(block(GUIDE, "instrument()"))
    app = FastAPI()
    FastAPIInstrumentor.instrument_app(
        app, tracer_provider=spans.provider, exclude_spans=["receive", "send"]
    )
    # The page's view enqueues on the first member, and only the second declares its task.
    page = await run_python(block(GUIDE, "@node.task"), node=Node(), app=app)

    def declare(number, node):
        if number == 0:
            page.node = node
        elif number == 1:
            node.task(page.receipt)

    async with (
        TypedNodes(tmp_path, Shop, declare=declare),
        httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://shop") as browser,
    ):
        assert (await browser.post("/orders/tea")).status_code == 200
        await spans.wait_for("process task/receipt")
    names = [line.strip() for line in block(GUIDE, "POST /orders").splitlines()]
    assert sorted(spans.names()) == sorted(names)
    for parent, child in pairwise(names):
        assert is_child(*spans.named(child), *spans.named(parent))


@pytest.mark.wide
async def test_a_waiting_task_keeps_its_trace_through_a_restart_and_a_migration(spans, tmp_path):
    async with Node(Shop, data_dir=tmp_path) as node:
        await node.enqueue("receipt")
    node = Node(MigratedShop, data_dir=tmp_path)

    @node.task
    async def receipt() -> None:
        assert (await node.read()).orders == ["migrated"]

    async with node:
        (attempt,) = await spans.wait_for("process task/receipt")
    assert attempt.status.is_ok
    assert is_child(attempt, *spans.named("send task/receipt"))


class MigratedShop(Shop):
    version = 2

    @migration(version=2)
    def fill(self) -> None:
        self.orders.append("migrated")


@pytest.mark.wide
def test_nothing_of_opentelemetry_is_imported_while_it_is_off_and_then_only_its_api():
    code = """
import sys
from rafthttp import Client, Node
with Node() as node, Client(node) as client:
    client.cache.get("key")
    client.enqueue("receipt")
    print("opentelemetry" in sys.modules)
    for name in ("sdk", "instrumentation", "semconv"):
        sys.modules[f"opentelemetry.{name}"] = None
    from rafthttp.contrib.opentelemetry import RaftHttpInstrumentor
    RaftHttpInstrumentor().instrument()
    print(client.enqueue("receipt"))
"""
    assert Program.check_output([sys.executable, "-c", code], text=True).split() == ["False", "2"]


@pytest.mark.wide
def test_opentelemetry_instrument_finds_the_extra():
    code = """
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import ConsoleSpanExporter, SimpleSpanProcessor
from rafthttp import Client, Node
provider = TracerProvider()
provider.add_span_processor(SimpleSpanProcessor(ConsoleSpanExporter(formatter=lambda s: s.name)))
trace.set_tracer_provider(provider)
with Node() as node, Client(node) as client:
    client.cache.get("key")
"""
    launcher = str(Path(sys.executable).with_name("opentelemetry-instrument"))
    arguments = [sys.executable, launcher, sys.executable, "-c", code]
    assert Program.check_output(arguments, text=True) == "get default"


LAUNCHED_SHOP = """
import os
from fastapi import FastAPI
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import ConsoleSpanExporter, SimpleSpanProcessor
from rafthttp import AsyncClient, Node

node = Node()
app = node.mount(FastAPI(), copy=False)

def show(span):
    return f"{'member' if node.in_member_process else 'server'}: {span.name}\\n"

provider = TracerProvider()
provider.add_span_processor(SimpleSpanProcessor(ConsoleSpanExporter(formatter=show)))
trace.set_tracer_provider(provider)

@node.task
async def receipt():
    pass

@app.get("/order")
async def order():
    async with AsyncClient(node, timeout=60) as client:
        await client.enqueue(receipt)
"""


@pytest.mark.wide
def test_the_guides_launchers_trace_the_member_and_its_server(tmp_path):
    (tmp_path / "shop.py").write_text(LAUNCHED_SHOP)
    (port,) = free_ports(1)
    command = block(GUIDE, "rafthttp member").removeprefix("$ ").split()
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    environment = {"PATH": path, "HOME": str(tmp_path), "RAFTHTTP_ADDRESS": f"127.0.0.1:{port}"}
    log = tmp_path / "log"
    with Program([*command, f"--port={port}"], cwd=tmp_path, env=environment, log=log) as host:
        host.wait_for("Uvicorn running")
        httpx.get(f"http://127.0.0.1:{port}/order", timeout=60).raise_for_status()
        host.wait_for("server: send task/receipt")
        host.wait_for("member: process task/receipt")
        host.stop()


async def test_queries_and_jobs_call_the_methods_of_a_subclass_without_further_spans(spans):
    called = set()

    class WatchedNode(Node):
        async def read_index(self, *, timeout=None):
            called.add("read_index")
            return await super().read_index(timeout=timeout)

        def lock(self, name, **options):
            called.add("lock")
            return super().lock(name, **options)

    node = WatchedNode(Shop)

    @node.job(name="count", once=True)
    async def count(lock):
        await node.call(Shop.count)

    async with node:
        await spans.wait_for("run job/count")
    assert called == {"read_index", "lock"}
    assert spans.names() == ["call Shop.count", "run job/count"]


@pytest.mark.slow
async def test_suppressed_calls_make_no_spans(spans):
    from opentelemetry.instrumentation.utils import suppress_instrumentation

    async with Node(Shop) as node:
        with suppress_instrumentation():
            await node.cache.get(PRIVATE)
            await node.publish(PRIVATE, PRIVATE)
        await node.read()
    assert spans.names() == ["read"]
