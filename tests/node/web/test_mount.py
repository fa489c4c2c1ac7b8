"""`Node.mount` with the middleware, routes and wrappers that applications have."""

import asyncio
import itertools
from contextlib import AsyncExitStack, asynccontextmanager

import httpx
import pytest
from fastapi import APIRouter, FastAPI, Response
from starlette.applications import Starlette
from starlette.middleware.cors import CORSMiddleware
from starlette.middleware.errors import ServerErrorMiddleware
from starlette.middleware.httpsredirect import HTTPSRedirectMiddleware
from starlette.middleware.trustedhost import TrustedHostMiddleware
from starlette.staticfiles import StaticFiles

from harness.raft.memory_cluster import Recorder
from harness.servers.error_ids import fields
from harness.servers.in_process import address_of, loopback_listener, served
from harness.suite.sizes import some_quick
from harness.waiting import until
from rafthttp import ConfigError, Node, Outcome, RaftError, StateMachine, command, form_cluster


class Count(StateMachine):
    n: int

    @command
    def up(self) -> int:
        self.n += 1
        return self.n


def login(app, _=None):
    @app.middleware("http")
    async def refuse(request, call_next):
        return Response(status_code=401)


def catch_all(app, _):
    app.api_route("/{rest:path}", methods=["GET", "PUT", "PATCH"])(lambda rest: Response("", 418))


OBSTACLES = {
    "login": (login, 401),
    "trusted host": (
        lambda app, _: app.add_middleware(TrustedHostMiddleware, allowed_hosts=["shop.example"]),
        400,
    ),
    "https": (lambda app, _: app.add_middleware(HTTPSRedirectMiddleware), 307),
    "static files": (lambda app, folder: app.mount("/", StaticFiles(directory=folder)), 404),
    "catch all": (catch_all, 418),
}


def client_of(app, **options):
    return httpx.AsyncClient(transport=httpx.ASGITransport(app, **options), base_url="http://here")


@pytest.mark.parametrize(
    ("name", "is_first"), some_quick(list(itertools.product(OBSTACLES, [True, False])), every=3)
)
async def test_the_paths_of_the_node_are_served_whatever_the_application_has(
    name, is_first, tmp_path
):
    add, status = OBSTACLES[name]
    app, node = FastAPI(), Node(Count)
    if is_first:
        add(app, tmp_path)
    assert node.mount(app) is app
    if not is_first:
        add(app, tmp_path)
    async with node, client_of(app) as client:
        assert (await client.get("/raft/healthz")).text == "ok\n"
        assert (await client.patch("/raft")).text == "unknown action\n"
        assert (await client.get("/raft")).status_code == 403, "it asks for a signature"
        for path in ("/", "/raft/other", "/blog/raft", "/raft/", "/x/raft/healthz"):
            assert (await client.get(path)).status_code == status, path


@pytest.mark.wide
async def test_a_cluster_works_behind_all_of_them(tmp_path):
    listeners = [loopback_listener() for _ in range(3)]
    members = [address_of(one) for one in listeners]
    async with AsyncExitStack() as stack:
        nodes = []
        for settings, listener in zip(form_cluster(tmp_path, members), listeners, strict=True):
            node = Node(
                Count,
                id=settings["RAFTHTTP_ID"],
                address=settings["RAFTHTTP_ADDRESS"],
                data_dir=settings["RAFTHTTP_DATA_DIR"],
                members=members,
            )
            app = node.mount(FastAPI())
            for add, _ in OBSTACLES.values():
                add(app, tmp_path)
            await stack.enter_async_context(served(app, listener))
            nodes.append(node)
        assert [await node.call(Count.up) for node in nodes] == [1, 2, 3]


@pytest.mark.parametrize("is_variable", [False, True])
async def test_with_trust_the_middleware_stays_in_front(is_variable, monkeypatch, tmp_path):
    if is_variable:
        monkeypatch.setenv("RAFTHTTP_TRUST", "127.0.0.0/8")
    node = Node(Recorder(), trust=None if is_variable else ["127.0.0.0/8"])
    gated, routed = FastAPI(), FastAPI()
    login(gated)
    routed.mount("/", StaticFiles(directory=tmp_path))
    try:
        async with client_of(node.mount(gated)) as client:  # its request starts the node
            assert (await client.patch("/raft")).status_code == 401
        async with client_of(node.mount(routed)) as client:
            assert (await client.patch("/raft")).text == "unknown action\n"
    finally:
        await node.stop()


async def bare(scope, receive, send):
    assert scope["type"] == "http"
    if scope["path"] != "/":
        raise RaftError("no <leader>", outcome=Outcome(scope["path"][1:]))
    await Response("own")(scope, receive, send)


@pytest.mark.parametrize("make", [FastAPI, lambda: bare])
def test_two_nodes_on_one_path_are_refused(make):
    first = Node(Count)
    app = Node(Count, path="/second").mount(first.mount(make()))
    assert first.mount(app) is app
    for path in ("/raft", "/second", "/raft/healthz"):
        with pytest.raises(ConfigError, match=f"already has a node at {path}.*path="):
            Node(Count, path=path).mount(app)


@pytest.mark.parametrize("make", [FastAPI, lambda: bare])
async def test_two_nodes_on_two_paths_both_run(make):
    nodes, listener = [Node(Count), Node(Count, path="/second")], loopback_listener()
    async with served(nodes[1].mount(nodes[0].mount(make())), listener):
        assert [await node.call(Count.up) for node in nodes] == [1, 1]
    assert [node.handler for node in nodes] == [None, None]


def test_a_wsgi_application_is_refused_with_the_remedy():
    from flask import Flask

    for app in (Flask("shop"), lambda environ, start_response: [], "main:app"):
        with pytest.raises(ConfigError, match="get_asgi_application"):
            Node(Count).mount(app)


@pytest.mark.parametrize(("outcome", "status"), [("definite", 503), ("unknown", 504)])
async def test_any_asgi_application_answers_a_raft_error(outcome, status):
    async with Node(Count) as node, client_of(node.mount(bare)) as client:
        assert (await client.get("/")).text == "own"
        answer = await client.get(f"/{outcome}")
    assert answer.status_code == status
    assert answer.json() == fields(answer.text, outcome)


@pytest.mark.parametrize("path", ["/raft/healthz", "/shop/raft/healthz"])
async def test_a_root_path_may_be_in_the_path_or_not(path):
    async with Node(Count) as node, client_of(node.mount(bare), root_path="/shop") as client:
        assert (await client.get(path)).text == "ok\n"


@pytest.mark.parametrize("wrap", [lambda app: app, CORSMiddleware])
async def test_jobs_run_within_every_lifespan_of_the_application(wrap):
    node, events = Node(Count), []

    def lifespan_of(name):
        @asynccontextmanager
        async def lifespan(_):
            await node.call(Count.up)  # a node that runs alone needs no port
            await asyncio.sleep(0)
            events.append(f"open {name}")
            yield
            await node.call(Count.up)
            events.append(f"close {name}")

        return lifespan

    @node.job
    async def job(lock):
        events.append("begin")
        try:
            await asyncio.Event().wait()
        finally:
            events.append("end")

    app = FastAPI(lifespan=lifespan_of("app"))
    mounted = node.mount(wrap(app))
    app.include_router(APIRouter(lifespan=lifespan_of("router")))
    async with served(mounted, loopback_listener()):
        await until(lambda: "begin" in events, "the job runs")
    assert events == ["open app", "open router", "begin", "end", "close router", "close app"]
    assert node.handler is None


async def test_the_lifespan_of_the_router_still_runs_the_node():
    node = Node(Count)
    app = node.mount(Starlette())
    async with app.router.lifespan_context(app):
        assert await node.call(Count.up) == 1
    assert node.handler is None


def test_the_outermost_middleware_is_the_one_that_opentelemetry_expects():
    assert isinstance(Node(Count).mount(FastAPI()).build_middleware_stack(), ServerErrorMiddleware)


async def test_a_sub_application_answers_a_raft_error_too():
    async with Node(Count) as node:
        app, sub, inner = node.mount(FastAPI()), FastAPI(), FastAPI()
        app.mount("/sub", sub)
        sub.mount("/inner", inner)

        @inner.get("/")
        async def fail():
            raise RaftError("no leader")

        async with client_of(app) as client:
            assert (await client.get("/sub/inner/")).status_code == 503


class Gate:
    def __init__(self, app):
        self.app = app

    async def __call__(self, scope, receive, send):
        has_key = any(name == b"x-key" for name, _ in scope["headers"])
        await (self.app if has_key else Response(status_code=401))(scope, receive, send)


@pytest.mark.parametrize("has_routes", [True, False])
async def test_with_trust_a_gate_around_the_application_stays_in_front(has_routes, caplog):
    app = Gate(FastAPI() if has_routes else Response(status_code=404))
    async with (
        Node(Recorder(), trust=["127.0.0.0/8"]) as node,
        client_of(node.mount(app)) as client,
    ):
        assert (await client.patch("/raft")).status_code == 401
        admitted = await client.patch("/raft", headers={"X-Key": "1"})
    assert admitted.status_code == (405 if has_routes else 404)
    assert caplog.text.count("node.asgi yourself") == (not has_routes)


@pytest.mark.parametrize("serves_wrapper", [True, False])
async def test_a_wrapped_application_has_the_probes_in_front_inside_and_outside(serves_wrapper):
    node, app = Node(Count), FastAPI()
    login(app)
    wrapper = node.mount(TrustedHostMiddleware(app, allowed_hosts=["shop.example"]))
    async with node, client_of(wrapper if serves_wrapper else app) as client:
        assert (await client.get("/raft/healthz")).status_code == 200
        assert (await client.get("/")).status_code == (400 if serves_wrapper else 401)
