"""Neither Sentry nor OpenTelemetry traces the requests of members and clients."""

import pytest
from opentelemetry.propagate import extract
from opentelemetry.sdk.trace import TracerProvider, sampling

from harness.processes.sentry import run_beside_sentry
from harness.servers.ports import free_ports
from rafthttp.http.outgoing.untraced import untraced_headers

PROGRAM = """
import asyncio, httpx, uvicorn
from fastapi import FastAPI
from opentelemetry.instrumentation.fastapi import FastAPIInstrumentor
from opentelemetry.sdk.trace import SpanProcessor, TracerProvider
from sentry_sdk.integrations.starlette import StarletteIntegration
from rafthttp import AsyncClient, Node

sampler = (lambda context: 0.999999) if sys.argv[1] == "sampler" else None
sentry_sdk.init(integrations=[StarletteIntegration()], traces_sample_rate=1, traces_sampler=sampler)
members = [f"127.0.0.1:{port}" for port in sys.argv[2:]]
spans = []
queries = set()

class Noting(SpanProcessor):
    def on_end(self, span):
        spans.append(span.name)

provider = TracerProvider()
provider.add_span_processor(Noting())

def server_at(port):
    app = Node(address=f"127.0.0.1:{port}", members=members, data_dir=port).mount(FastAPI())
    app.get("/visit")(lambda: None)
    FastAPIInstrumentor.instrument_app(app, tracer_provider=provider)

    async def note_query(scope, receive, send):
        queries.add(scope.get("query_string"))
        await app(scope, receive, send)

    return uvicorn.Server(uvicorn.Config(note_query, port=int(port), log_config=None))

async def main():
    servers = [server_at(port) for port in sys.argv[2:]]
    serving = asyncio.gather(*(server.serve() for server in servers))
    while b"op=report" not in queries:
        await asyncio.sleep(0.01)
    async with AsyncClient(members) as client, client.lock("door"):
        pass
    sampled = {"sentry-trace": f"{1:032}-{1:016}", "baggage": "sentry-sample_rand=0.5"}
    async with httpx.AsyncClient(trust_env=False, headers=sampled) as visitor:
        await visitor.get(f"http://{members[0]}/visit")
    for server in servers:
        server.should_exit = True
    await serving

asyncio.run(main())
sentry_sdk.flush()
result = traced, spans
"""


@pytest.mark.wide
@pytest.mark.parametrize("setting", ["rate", "sampler"])
def test_only_a_visitor_is_traced_in_the_life_of_three_members(setting, tmp_path):
    for names in run_beside_sentry(PROGRAM, tmp_path, setting, *map(str, free_ports(3))):
        assert names
        assert [name for name in names if "/visit" not in name] == []


@pytest.mark.parametrize("sampler", [sampling.DEFAULT_ON, sampling.TraceIdRatioBased(0.999)])
def test_opentelemetry_samples_no_request_with_the_headers(sampler):
    tracer = TracerProvider(sampler, shutdown_on_exit=False).get_tracer("server")
    of_visitor = {"traceparent": f"00-{1:032}-{1:016}-01"}
    assert tracer.start_span("GET", extract(of_visitor)).is_recording()
    assert not tracer.start_span("PUT", extract(dict(untraced_headers([])))).is_recording()


def test_no_header_of_the_application_is_sent_twice():
    added = untraced_headers([("Baggage", "tenant=shop")])
    assert [name for name, _ in added] == ["traceparent", "sentry-trace"]
