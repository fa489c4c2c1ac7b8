"""The manual's lines for Quart, Litestar, Falcon and Sanic mount a node, and answer its errors."""

import asyncio
import logging.config
from contextlib import asynccontextmanager

import httpx
import pytest

from harness.pages import block, run_python
from rafthttp import Client, Node, Outcome, RaftError, StateMachine, command

pytestmark = pytest.mark.slow

PAGE = "docs/processes/web-servers.md"


class Seats(StateMachine):
    count: int = 0

    @command
    def book(self) -> None:
        self.count += 1


wsgi_node = Node(Seats)


async def in_quart(node, view):
    page = await run_python(block(PAGE, "Quart("), node=node)
    page.app.post("/")(view)
    return page.application


async def in_litestar(node, view):
    from litestar import post

    page = await run_python(block(PAGE, "Litestar("), node=node)
    page.app.register(post("/")(view))
    return page.application


async def in_falcon(node, view):
    class Resource:
        async def on_post(self, request, response):
            await view()

    page = await run_python(block(PAGE, "falcon.asgi"), node=node)
    page.app.add_route("/", Resource())
    return page.application


async def in_sanic(node, view):
    page = await run_python(block(PAGE, "Sanic("), node=node)
    page.app.post("/", name="book")(lambda request: view())
    return page.application


@asynccontextmanager
async def serving(application):
    events = asyncio.Queue()
    replies = asyncio.Queue()
    scope = {"type": "lifespan", "asgi": {"version": "3.0", "spec_version": "2.0"}, "state": {}}
    lifespan = asyncio.create_task(application(scope, events.get, replies.put))
    await events.put({"type": "lifespan.startup"})
    assert await replies.get() == {"type": "lifespan.startup.complete"}
    try:
        transport = httpx.ASGITransport(application)
        async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as http:
            yield http
    finally:
        await events.put({"type": "lifespan.shutdown"})
        await lifespan


async def test_the_first_example_answers_at_the_path_of_the_members():
    page = await run_python(block(PAGE, "node.mount(FastAPI())"))
    async with serving(page.app) as http:
        assert (await http.get("/raft/healthz")).status_code == 200


@pytest.mark.wide
@pytest.mark.parametrize("build", [in_quart, in_litestar, in_falcon, in_sanic])
async def test_the_status_counts_all_commands_of_the_request(build, monkeypatch, caplog):
    # Litestar and Sanic would set up the logging of all later tests.
    monkeypatch.setattr(logging.config, "dictConfig", lambda _: None)
    node = Node(Seats)
    books_first = False
    details = f"no quorum {build.__name__}"

    async def view() -> None:
        if books_first:
            await node.call(Seats.book)
        raise RaftError(details, outcome=Outcome.DEFINITE)

    async with serving(await build(node, view)) as http:
        assert (await http.get("/raft/healthz")).status_code == 200
        refused = await http.post("/")
        page = await http.post("/", headers={"Accept": "text/html"})
        books_first = True
        unknown = await http.post("/")
    assert (refused.status_code, refused.json()["outcome"]) == (503, "definite")
    assert refused.headers["Content-Type"] == "application/json"
    assert (page.status_code, page.headers["Content-Type"]) == (503, "text/html; charset=utf-8")
    assert (unknown.status_code, unknown.json()["outcome"]) == (504, "unknown")
    assert details not in refused.text
    assert refused.headers["Raft-Error-Id"] in caplog.text
    assert details in caplog.text


async def test_falcon_answers_under_wsgi_too():
    class Resource:
        def on_post(self, request, response):
            if "book" in request.params:
                client.call(Seats.book)
            raise RaftError("no quorum", outcome=Outcome.DEFINITE)

    def statuses():
        transport = httpx.WSGITransport(page.application)
        with node, client, httpx.Client(transport=transport, base_url="http://localhost") as http:
            return [http.post(path).status_code for path in ("/", "/?book=1")]

    node = wsgi_node
    client = Client(node)
    code = block(PAGE, "falcon.asgi").replace(".asgi", "").replace("async def", "def")
    page = await run_python(code.replace("node.mount", "node.wsgi"), node=node)
    page.app.add_route("/", Resource())
    assert await asyncio.to_thread(statuses) == [503, 504]
