"""The page "Replace Redis", block by block."""

import re
from datetime import timedelta

import httpx
import pytest
from fastapi import FastAPI, Request

from harness.pages import Terminal, block, run_python
from rafthttp import Node, Outcome, TimedOutError
from rafthttp.contrib.outages import Outage

pytestmark = pytest.mark.usefixtures("own_adapters")

PAGE = "docs/how-to/building/use-the-cache.md"
ADAPTERS = "docs/reference/adapters.md"

FASTAPI_APP = """
import rafthttp.contrib.limits
from fastapi import FastAPI, HTTPException, Request

app = FastAPI()
"""

DJANGO_VIEW = """
from django.http import HttpResponse

def visit(request):
    request.session["visits"] = request.session.get("visits", 0) + 1
    return HttpResponse(str(request.session["visits"]))

urlpatterns = [path("", visit)]
"""


async def test_the_calls_return_what_their_comments_say():
    code = block(PAGE, "node.cache.set")
    async with Node() as node:
        results = []
        noting = re.sub(
            r"^(await .*?\))(  # .*)?$", r"results.append(\1)", code, flags=re.MULTILINE
        )
        await run_python(noting, node=node, timedelta=timedelta, results=results)
    assert results == [None, "hello", 1, True, {"/": b"<html>"}]


@pytest.fixture
def terminal(tmp_path):
    with Terminal(tmp_path) as terminal:
        yield terminal


def start_member(terminal):
    terminal.run(
        block(PAGE, "$ rafthttp member"),
        started=lambda: terminal.servers[0].wait_for("URL for your settings"),
    )


@pytest.mark.wide
@pytest.mark.process
def test_the_fastapi_application_admits_three_requests(terminal, tmp_path):
    start_member(terminal)
    (tmp_path / "shop.py").write_text(terminal.local(FASTAPI_APP + block(ADAPTERS, "limiter.hit")))
    terminal.run("$ uvicorn shop:app")
    terminal.ready("127.0.0.1:8000", path="/docs")
    output = terminal.run("$ curl -s 'http://127.0.0.1:8000/?[1-4]'")
    assert 'nullnullnull{"detail":"Too Many Requests"}' in output


@pytest.mark.wide
@pytest.mark.process
@pytest.mark.parametrize("has_node", [False, True], ids=["separate member", "own node"])
def test_a_new_django_project_keeps_its_sessions_in_the_cache(terminal, tmp_path, has_node):
    additions = {"settings": block(PAGE, "CACHES"), "urls": DJANGO_VIEW}
    if has_node:
        additions["settings"] = re.sub(r'"LOCATION".*', "", additions["settings"])
        additions["wsgi"] = block(ADAPTERS, "node.wsgi(application)")
    else:
        start_member(terminal)
    terminal.run("$ django-admin startproject shop .")
    for name, text in additions.items():
        with (tmp_path / f"shop/{name}.py").open("a") as file:
            file.write(terminal.local(f"\n{text}"))
    terminal.run("$ gunicorn shop.wsgi --workers 2 --bind 127.0.0.1:8000")
    terminal.ready("127.0.0.1:8000", path="/")
    for visits in (1, 2, 3):
        assert terminal.run("$ curl -s -b jar -c jar http://127.0.0.1:8000/") == str(visits)


@pytest.mark.wide
@pytest.mark.process
def test_the_flask_application_admits_three_requests(terminal, tmp_path):
    start_member(terminal)
    (tmp_path / "shop.py").write_text(terminal.local(block(PAGE, "flask_limiter")))
    output = terminal.run(
        block(PAGE, "$ gunicorn"), started=lambda: terminal.servers[-1].wait_for("Listening at")
    )
    assert output.count("welcome") == 3
    assert "429 Too Many Requests" in output


def refuse(*_, **__):
    raise TimedOutError("no leader", outcome=Outcome.DEFINITE)


FLASK_START = """
from flask import Flask, session
import flask_caching, flask_session

app = Flask("shop")
app.secret_key = "secret"
"""

FLASK_VISITS = """
flask_session.Session(app)
cache = flask_caching.Cache(app)
computed = []

@app.get("/page")
@cache.cached()
def page():
    computed.append(1)
    return str(len(computed))

@app.get("/")
def visit():
    session["visits"] = session.get("visits", 0) + 1
    return str(session["visits"])

browser = app.test_client()
results += [browser.get(path).text for path in ("/", "/page", "/page")]
cache.clear()
results += [browser.get(path).text for path in ("/", "/page")]
"""


@pytest.mark.wide
@pytest.mark.process
async def test_flask_keeps_pages_and_sessions_apart_in_the_cache(terminal):
    start_member(terminal)
    settings = terminal.local(block(PAGE, "SESSION_CACHELIB"))
    results = []
    await run_python(FLASK_START + settings + FLASK_VISITS, results=results)
    assert results == ["1", "1", "1", "2", "2"]


@pytest.mark.slow
@pytest.mark.parametrize("lifetime", [0, 60])
async def test_starsessions_keeps_and_removes_a_session(lifetime, monkeypatch):
    from starsessions import SessionAutoloadMiddleware, SessionMiddleware

    app, node, stores = FastAPI(), Node(), []

    @app.get("/")
    async def visit(request: Request, leave: bool = False):
        request.session["visits"] = visits = request.session.get("visits", 0) + 1
        if leave:
            request.session.clear()
        return visits

    code = block(ADAPTERS, "SessionStore") + "\nstores.append(Store())"
    code = code.replace('members="rafthttp://127.0.0.1:8100", ', "")  # it has its own node
    await run_python(code, SECRET_KEY="secret", stores=stores)
    app.add_middleware(SessionAutoloadMiddleware)
    app.add_middleware(SessionMiddleware, store=stores[0], lifetime=lifetime)
    transport = httpx.ASGITransport(node.mount(app), raise_app_exceptions=False)
    async with node, httpx.AsyncClient(transport=transport, base_url="https://shop") as browser:
        assert [(await browser.get("/")).json() for _ in range(2)] == [1, 2]
        cookie = {"Cookie": f"session={browser.cookies['session']}"}
        assert (await browser.get("/?leave=1")).json() == 3
        assert (await browser.get("/", headers=cookie)).json() == 1
        assert (await browser.get("/", headers={"Cookie": "session=" + "a" * 2000})).json() == 1
        monkeypatch.setattr(Outage, "raise_if_known", refuse)
        unread = await browser.get("/")
        browser.cookies.clear()
        unsaved = await browser.get("/")
        assert unread.json()["outcome"] == "unknown"
        assert unsaved.json()["outcome"] == "unknown"
