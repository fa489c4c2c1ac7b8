"""A visitor learns no internals, a browser gets the site's page, and "definite" is about all."""

import asyncio
import contextvars
import sys
import weakref
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
from fastapi import FastAPI
from flask import Flask
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.responses import HTMLResponse

from harness.processes.program import Program
from harness.servers.error_ids import details, fields
from harness.servers.ports import free_ports
from harness.suite.sizes import some_quick
from harness.waiting import until
from rafthttp import AsyncClient, Client, Node, Outcome, RaftError, StateMachine, command, query
from rafthttp.admin import admin_app
from rafthttp.contrib.clients import AdapterCluster
from rafthttp.contrib.options import (
    parse_connection,
)
from rafthttp.host.protocol.messages import Supervision
from rafthttp.node.member_process.own_port import OwnPort
from rafthttp.node.web.failed_requests import Visit
from rafthttp.node.web.wsgi_errors import WsgiErrorAnswers
from rafthttp.raft.support.log_limit import LogLimit
from rafthttp.support.effects import note_effect

SECRET = "postgres://shop:password@db"
BROWSER = {"Accept": "text/html,application/xhtml+xml,*/*;q=0.8"}


class Bank(StateMachine):
    paid: int = 0

    @command
    def pay(self, amount: int = 1) -> None:
        self.paid += amount

    @query
    def total(self) -> int:
        return self.paid


def fail(*_):
    raise RaftError(SECRET)


async def get(app, path="/", headers=None):
    transport = httpx.ASGITransport(app)
    async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as client:
        return await client.get(path, headers=headers)


def flask_with(view):
    app = Flask(__name__)
    app.add_url_rule("/", "view", view)
    app.wsgi_app = WsgiErrorAnswers(app.wsgi_app)
    return app


async def refused(node):
    with pytest.raises(RaftError) as raised:
        await node.cache.set("key", bytes(17 << 20))
    assert raised.value.outcome is Outcome.DEFINITE


STEPS = {
    "call": (lambda node: node.call(Bank.pay), 504),
    "call_once": (lambda node: node.call_once("key", Bank.pay), 504),
    "task": (lambda node: asyncio.create_task(node.call(Bank.pay)), 504),
    "cache write": (lambda node: node.cache.set("key", b""), 504),
    "enqueue": (lambda node: node.enqueue("receipt"), 504),
    "enqueue in a task": (lambda node: asyncio.create_task(node.enqueue("receipt")), 504),
    "publish": (lambda node: node.publish("news", 1), 504),
    "thread": (lambda node: asyncio.to_thread(Client(node).enqueue, "receipt"), 504),
    "client": (lambda node: AsyncClient(node).call(Bank.pay), 504),
    "raft": (lambda node: node.raft.barrier(), 504),
    "query": (lambda node: node.call(Bank.total), 503),
    "cache read": (lambda node: node.cache.get("key"), 503),
    "client query": (lambda node: AsyncClient(node).call(Bank.total), 503),
    "refused": (refused, 503),
}


@pytest.mark.parametrize("name", some_quick(STEPS, every=2))
async def test_an_answer_is_definite_only_if_the_request_has_changed_nothing(name, caplog):
    (step, status), node = STEPS[name], Node(Bank)
    app = node.mount(FastAPI())
    app.get("/next")(lambda: fail())

    @app.get("/")
    async def view():
        await step(node)
        fail()

    async with node:
        answer = await get(app)
        assert (await get(app, "/next")).status_code == 503
    assert answer.status_code == status
    assert answer.json() == fields(answer.text, "definite" if status == 503 else "unknown")
    assert SECRET in details(answer.text, caplog.text)


@pytest.mark.parametrize("started_by", ["the lifespan", "an earlier request"])
async def test_a_command_counts_that_another_task_makes_for_the_request(started_by):
    node, orders, writers = Node(Bank), asyncio.Queue(), []
    app = node.mount(FastAPI())

    async def write():
        await orders.get()
        await node.call(Bank.pay)

    @app.get("/start")
    async def start():
        writers.append(asyncio.create_task(write()))

    @app.get("/")
    async def view():
        orders.put_nowait(1)
        await writers[0]
        fail()

    async with node:
        await (start() if started_by == "the lifespan" else get(app, "/start"))
        assert (await get(app)).json()["outcome"] == "unknown"


@pytest.mark.parametrize("has_command", [False, True])
async def test_of_a_run_beside_a_request_only_the_commands_of_the_application_count(has_command):
    node, has_begun, has_job_run = Node(Bank), asyncio.Event(), asyncio.Event()
    app = node.mount(FastAPI())

    @node.task
    async def receipt() -> None:
        await has_begun.wait()
        if has_command:
            await node.call(Bank.pay)

    @node.job(once=True)
    async def report(lock) -> None:
        await has_begun.wait()
        has_job_run.set()

    @app.get("/")
    async def view():
        has_begun.set()
        await has_job_run.wait()
        await until(lambda: queues["task/receipt"].done)
        fail()

    async with node:
        queues = node.task._cluster.state.message_queues
        await node.enqueue(receipt)
        assert (await get(app)).status_code == (504 if has_command else 503)


async def test_an_enqueue_that_a_thread_makes_without_the_context_of_the_request_counts():
    node = Node(Bank)
    app = node.mount(FastAPI())

    @app.get("/")
    async def view():
        await asyncio.create_task(node.enqueue("receipt"), context=contextvars.Context())
        fail()

    async with node:
        assert (await get(app)).status_code == 504


def test_an_outage_logs_each_cause_once_also_if_the_logger_is_disabled(monkeypatch, capsys):
    monkeypatch.setattr("rafthttp.http.details._log.disabled", True)
    monkeypatch.setattr("rafthttp.http.details._log_limit", LogLimit(float("inf")))
    client = flask_with(fail).test_client()
    answers, log = [client.get("/").text for _ in range(3)], capsys.readouterr().err
    assert log.count(SECRET) == 1
    assert all(SECRET in details(answer, log) for answer in answers)


async def test_a_handler_of_all_exceptions_gets_no_details_to_show():
    node, flask = Node(Bank), flask_with(fail)
    flask.register_error_handler(Exception, lambda error: (f"Sorry: {error}", 500))
    app = node.mount(FastAPI())
    app.add_route("/", fail)
    app.add_exception_handler(Exception, lambda _, error: HTMLResponse(f"Sorry: {error}", 500))
    async with node:
        pages = await get(app, headers=BROWSER), flask.test_client().get("/", headers=BROWSER)
    for page in pages:
        assert page.text.startswith("Sorry: the service is unavailable; try again later (error id")


async def test_a_task_that_outlives_its_request_keeps_nothing_for_each_command():
    async with Node(Bank) as node:
        with (visit := Visit()):
            for _ in range(3):
                await node.call(Bank.pay)
    assert visit.are_possible
    assert not visit._under_way


def test_a_request_counts_for_the_one_around_it_and_does_not_keep_it_alive():
    outer = Visit()
    inner = Visit()
    with outer, inner:
        note_effect()
    assert outer.are_possible
    reference = weakref.ref(outer)
    del outer
    assert reference() is None


async def test_a_command_of_middleware_after_the_error_counts():
    node = Node(Bank)
    app = node.mount(FastAPI())
    app.get("/")(lambda: fail())

    @app.middleware("http")
    async def save(request, call_next):
        response = await call_next(request)
        await node.call(Bank.pay)
        return response

    async with node:
        answer = await get(app)
    assert (answer.status_code, answer.json()) == (504, fields(answer.text, "unknown"))


async def test_an_error_of_middleware_is_answered_like_that_of_a_route():
    node = Node(Bank)
    app = node.mount(FastAPI())
    app.add_exception_handler(500, lambda *_: HTMLResponse("Sorry", 500))
    app.middleware("http")(fail)
    async with node:
        answer, page = await get(app), await get(app, headers=BROWSER)
    assert (answer.status_code, answer.json()) == (503, fields(answer.text, "definite"))
    assert (page.status_code, page.text) == (503, "Sorry")


async def test_an_error_that_the_application_wraps_stays_its_own():
    node = Node(Bank)
    app = node.mount(FastAPI())

    @app.get("/")
    async def view():
        raise RuntimeError("the card was charged") from RaftError(SECRET)

    async with node:
        with pytest.raises(RuntimeError, match="charged"):
            await get(app)


async def test_a_reused_key_invites_no_retry():
    node = Node(Bank)
    app = node.mount(FastAPI())

    @app.get("/{amount}")
    async def pay(amount: int):
        await node.call_once("key", Bank.pay, amount)

    async with node:
        first, second = await get(app, "/1"), await get(app, "/2")
    assert (first.status_code, second.status_code) == (200, 422)
    assert second.json()["outcome"] == "definite"


def test_the_commands_of_a_wsgi_request_count_wherever_they_are_made():
    with Node(Bank) as node, Client(node) as client, ThreadPoolExecutor(1) as pool:

        def status(step):
            return flask_with(lambda: fail(step())).test_client().get("/").status_code

        assert status(lambda: client.call(Bank.pay)) == 504
        assert status(lambda: pool.submit(client.call, Bank.pay).result()) == 504
        assert status(lambda: client.call(Bank.total)) == 503
        app = flask_with(fail)
        app.after_request(lambda response: client.call(Bank.pay) or response)
        assert app.test_client().get("/").json["outcome"] == "unknown"

        def generator(environ, start_response):
            yield fail(client.call(Bank.pay))

        started = []
        list(WsgiErrorAnswers(generator)({}, lambda status, *_: started.append(status)))
        assert started == ["504 Gateway Timeout"]


@pytest.mark.parametrize("is_async", [False, True])
def test_the_error_of_an_adapter_is_never_definite(is_async, monkeypatch):
    monkeypatch.setattr(AdapterCluster, "_find_clients", fail)
    caches = AdapterCluster(parse_connection((), {}))

    def view():
        return asyncio.run(caches.on_loop.get("key")) if is_async else caches.blocking.get("key")

    answer = flask_with(view).test_client().get("/")
    assert (answer.status_code, answer.json) == (504, fields(answer.text, "unknown"))


@pytest.mark.parametrize("handled", some_quick([503, 500, Exception, HTTPException, None], every=3))
@pytest.mark.parametrize("make", [FastAPI, Starlette])
async def test_a_browser_gets_the_page_of_a_starlette_site(make, handled, caplog):
    app, part, node = make(), make(), Node(Bank)
    part.add_route("/", fail)
    app.mount("/part", part)
    if handled:
        app.add_exception_handler(handled, lambda *_: HTMLResponse("Sorry", 500))
    async with node:
        page = await get(node.mount(app), "/part/", BROWSER)
        assert (await get(app, "/part/")).json()["outcome"] == "definite"
    assert (page.status_code, page.headers["Content-Type"]) == (503, "text/html; charset=utf-8")
    assert page.text == "Sorry" if handled else "is unavailable" in page.text
    assert SECRET not in page.text
    assert SECRET in details(f"error id {page.headers['Raft-Error-Id']}", caplog.text)


@pytest.mark.parametrize("handled", [503, 500, Exception, None])
def test_a_browser_gets_the_page_of_a_flask_site(handled, caplog):
    app = flask_with(fail)
    if handled:
        app.register_error_handler(handled, lambda _: ("Sorry", 500))
    page = app.test_client().get("/", headers=BROWSER)
    assert (page.status_code, page.mimetype) == (503, "text/html")
    assert page.text == "Sorry" if handled else "Internal Server Error" in page.text
    assert SECRET in details(f"error id {page.headers['Raft-Error-Id']}", caplog.text)


def test_a_page_that_needs_the_cluster_is_replaced():
    app = flask_with(fail)
    app.register_error_handler(500, fail)
    page = app.test_client().get("/", headers=BROWSER)
    assert (page.status_code, "is unavailable" in page.text) == (503, True)


DJANGO = """
import asyncio, httpx
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path
from rafthttp import RaftError
from rafthttp.node.web.error_answers import ErrorAnswers
from rafthttp.node.web.wsgi_errors import WsgiErrorAnswers
settings.configure(ALLOWED_HOSTS=["*"], ROOT_URLCONF="__main__")
def view(request):
    raise RaftError("why")
urlpatterns, handler500 = [path("", view)], lambda request: HttpResponse("Sorry", status=500)
wsgi = httpx.Client(transport=httpx.WSGITransport(WsgiErrorAnswers(get_wsgi_application())))
asgi = httpx.AsyncClient(transport=httpx.ASGITransport(ErrorAnswers(get_asgi_application())))
asked = {"url": "http://site/", "headers": {"Accept": "text/html"}}
for page in (wsgi.get(**asked), asyncio.run(asgi.get(**asked))):
    print(page.status_code, page.text, "Raft-Error-Id" in page.headers)
"""


@pytest.mark.wide
def test_a_browser_gets_the_page_of_a_django_site():
    output = Program.check_output([sys.executable, "-c", DJANGO], text=True)
    assert output == "503 Sorry True\n" * 2


LATE_MODULES = """
import sys
from rafthttp.node.web.failed_requests import watch_frameworks
import flask
watch_frameworks()
del watch_frameworks
sys.kept = list(sys.modules.values())  # so Python empties them one by one, blinker before ours
"""


@pytest.mark.wide
def test_a_process_with_flask_exits_without_a_traceback():
    done = Program.run([sys.executable, "-c", LATE_MODULES], capture_output=True, check=True)
    assert done.stderr == b""


async def test_a_probe_has_details_only_with_a_token(caplog):
    async with Node(Bank, id="private") as node:
        app = admin_app(node, token="the-right-long-token")
        known = await get(app, "/readyz", {"Authorization": "Bearer the-right-long-token"})
        others = [await get(app, "/readyz", one) for one in ({}, {"Authorization": "Bearer no"})]
        others.append(await get(admin_app(node, allow=()), "/readyz"))
    assert known.text.startswith("private runs alone")
    for answer in others:
        assert answer.text.startswith("the node runs alone (error id ")
        assert known.text.strip() in details(answer.text, caplog.text)


@pytest.mark.slow
async def test_a_probe_at_the_members_own_port_has_details_with_a_token(tmp_path):
    (tmp_path / "tokens").write_text(token := "t" * 32)
    address = f"127.0.0.1:{free_ports(1)[0]}"
    pages = {"pages": "rafthttp.admin.pages:open_pages", "token_file": str(tmp_path / "tokens")}
    async with Node(Bank, id="private") as node, httpx.AsyncClient() as client:
        await (port := OwnPort(node, Supervision("app:node", listen=address, **pages))).open()
        known, other = [
            await client.get(f"http://{address}/readyz", headers={"Authorization": f"Bearer {one}"})
            for one in (token, "wrong")
        ]
        await port.close()
    assert known.text.startswith("private runs alone")
    assert other.text.startswith("the node runs alone (error id ")
