"""The page about the cache, block by block."""

import re
from datetime import timedelta

import httpx
import pytest
from fastapi import FastAPI, Request

from harness.pages import Reader, block, follow, inline, run_python
from rafthttp import Node, Outcome, TimedOutError
from rafthttp.contrib.outages import Outage

pytestmark = pytest.mark.usefixtures("own_adapters")

PAGE = "docs/redis/cache.md"
CONNECTIONS = "docs/redis/connections.md"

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


def start_member(reader):
    reader.enter(inline(PAGE, "pip install ~"))
    reader.run(block(PAGE, "$ rafthttp member"))


def count_visits_in_django(reader, additions):
    reader.enter(inline(PAGE, 'pip install "$HOME/raft-http[django]"'))
    reader.enter("django-admin startproject theatre .")
    for name, text in {"urls": DJANGO_VIEW, **additions}.items():
        reader.append(f"theatre/{name}.py", text)
    reader.enter("pip install gunicorn")
    reader.enter("gunicorn theatre.wsgi --workers 2 --bind 127.0.0.1:8001")
    for visits in (1, 2, 3):
        reader.run(f"$ curl -b jar -c jar http://127.0.0.1:8001/\n{visits}\n")


@pytest.mark.wide
def test_the_fastapi_application_admits_three_requests():
    with Reader() as reader:
        start_member(reader)
        reader.enter("pip install raft-http[limits] fastapi uvicorn")
        reader.save("shop.py", FASTAPI_APP + block(PAGE, "limiter.hit"))
        reader.enter("uvicorn shop:app")
        output = reader.enter("curl -s 'http://127.0.0.1:8000/?[1-4]'")
    assert 'nullnullnull{"detail":"Too Many Requests"}' in output


@pytest.mark.wide
def test_a_django_project_with_its_own_node_keeps_its_sessions_in_the_cache():
    additions = {
        "settings": re.sub(r'"LOCATION".*', "", block(PAGE, "CACHES")),
        "wsgi": block(CONNECTIONS, "node.wsgi(application)"),
    }
    with Reader() as reader:
        count_visits_in_django(reader, additions)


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
print(*(browser.get(path).text for path in ("/", "/page", "/page")))
cache.clear()
print(*(browser.get(path).text for path in ("/", "/page")))
"""


@pytest.mark.wide
def test_one_member_keeps_the_sessions_limits_and_pages_of_django_and_flask():
    with follow(PAGE) as reader:
        start_member(reader)
        count_visits_in_django(reader, {"settings": block(PAGE, "CACHES")})
        store = f"from django.core.cache import cache; {inline(PAGE, 'cache.set(')}"
        reader.enter(f"python manage.py shell -c '{store}; cache.set(\"template.cache.a\", 1)'")
        reader.run(block(PAGE, "$ export RAFTHTTP_URL"))
        assert "django/pages: 1" in reader.enter(inline(PAGE, "rafthttp cache clear"))
        reader.run("$ curl -b jar -c jar http://127.0.0.1:8001/\n4\n")  # the session has stayed

        reader.enter(inline(PAGE, 'pip install "$HOME/raft-http[limits]"'))
        reader.save("shop.py", block(PAGE, "flask_limiter"))
        assert reader.run(block(PAGE, "$ gunicorn")).count("welcome") == 3

        reader.enter(inline(PAGE, 'pip install "$HOME/raft-http[cachelib]"'))
        reader.save("visits.py", FLASK_START + block(PAGE, "SESSION_CACHELIB") + FLASK_VISITS)
        # Clearing the cached pages leaves the sessions.
        reader.run("$ python visits.py\n1 1 1\n2 2\n")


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

    code = block(PAGE, "SessionStore") + "\nstores.append(Store())"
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
