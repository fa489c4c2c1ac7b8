"""No error of an adapter is answered as definite, because the view may have changed a database."""

import httpx
import pytest
from django.conf import UserSettingsHolder, global_settings, settings
from fastapi import FastAPI
from flask import Flask

from rafthttp import Node, Outcome, TimedOutError
from rafthttp.contrib import cachelib, clients, django, limits
from rafthttp.contrib.outages import Outage

SESSION = "django.contrib.sessions.cachek3y"
TOO_LARGE = bytes(5 << 20)
NODE = Node()


def cache():
    return django.Cache("", {})


CALLS = {
    "read": lambda: cache().get("k"),
    "write": lambda: cache().set("k", 1),
    "session": lambda: cache().get(SESSION)["user"],
    "large session": lambda: cache().set(SESSION, TOO_LARGE),
    "scan": lambda: cache().keys("*"),
    "acquire": lambda: cache().lock("k").acquire(),
    "locked": lambda: cache().lock("k").locked(),
    "cachelib": lambda: cachelib.Cache("secret").get("k"),
    "large set": lambda: cachelib.Cache("secret").set("k", TOO_LARGE),
    "large add": lambda: cachelib.Cache("secret").add("k", TOO_LARGE),
    "limits": lambda: limits.Storage("rafthttp://").incr("k", 60),
}
ASYNC_CALLS = {
    "read": lambda: cache().aget("k"),
    "large session": lambda: cache().aset(SESSION, TOO_LARGE),
    "limits": lambda: limits.AsyncStorage("async+rafthttp://").incr("k", 60),
}


@pytest.fixture(autouse=True)
def _fail_at_once(monkeypatch):
    outage = Outage()
    outage._until = float("inf")
    before, settings._wrapped = settings._wrapped, UserSettingsHolder(global_settings)
    settings.SECRET_KEY = "secret"
    monkeypatch.setattr(clients, "Outage", lambda *_: outage)
    monkeypatch.setattr(clients, "find_members", lambda *_: NODE)
    monkeypatch.setattr(limits, "expect_blocked_loop", lambda: None)
    yield
    settings._wrapped = before


def refuse():
    raise TimedOutError("of no adapter", outcome=Outcome.DEFINITE)


def test_a_wsgi_application_answers_unknown():
    app = Flask(__name__)
    app.get("/<name>")(lambda name: CALLS.get(name, refuse)())
    app.wsgi_app = NODE.wsgi(app.wsgi_app)
    with NODE:
        outcomes = {name: app.test_client().get(name).json["outcome"] for name in [*CALLS, "own"]}
    assert outcomes == dict.fromkeys(CALLS, "unknown") | {"own": "definite"}


@pytest.mark.slow
async def test_an_asgi_application_answers_unknown(monkeypatch):
    node = Node()
    monkeypatch.setattr(clients, "find_members", lambda *_: node)
    app = node.mount(FastAPI())
    app.get("/{name}")(lambda name: CALLS.get(name, refuse)())

    @app.get("/async/{name}")
    async def on_loop(name):
        await ASYNC_CALLS[name]()

    names = [*CALLS, *(f"async/{name}" for name in ASYNC_CALLS)]
    transport = httpx.ASGITransport(app)
    async with node, httpx.AsyncClient(transport=transport, base_url="http://shop") as client:
        outcomes = {name: (await client.get(name)).json()["outcome"] for name in [*names, "own"]}
    assert outcomes == dict.fromkeys(names, "unknown") | {"own": "definite"}
