"""An outage that visitors see makes one event a minute in Sentry, whatever the framework."""

import sys
from types import SimpleNamespace

import pytest

from harness.processes.sentry import run_beside_sentry
from rafthttp.support.sentry import ErrorEvents

VIEW = """
import asyncio, logging, time, httpx
from sentry_sdk.integrations.logging import LoggingIntegration
from rafthttp import Node, Outcome, RaftError
from rafthttp.node.web.wsgi_errors import WsgiErrorAnswers
from rafthttp.raft.support import log_limit

class Clock:
    now = 0
    monotonic = lambda: Clock.now

log_limit.time = Clock
logged = [LoggingIntegration(event_level=logging.ERROR)] if sys.argv[1] == "logged" else []

def view(request=None):
    sentry_sdk.capture_exception(RaftError("caught"))
    outcome = Outcome.DEFINITE if Clock.now < 60 else Outcome.UNKNOWN
    raise RaftError(f"outage at {Clock.now}", outcome=outcome)

def visit():
    client = httpx.Client(transport=httpx.WSGITransport(app), headers={"Accept": "text/html"})
    return client.get("http://localhost/")
"""

SITES = {
    "FastAPI": """
from fastapi import FastAPI
from sentry_sdk.integrations.starlette import StarletteIntegration
sentry_sdk.init(integrations=[StarletteIntegration(), *logged])
node = Node()
app = node.mount(FastAPI())
app.get("/")(view)

async def get():
    async with node, httpx.AsyncClient(transport=httpx.ASGITransport(app)) as client:
        return await client.get("http://localhost/")

def visit():
    return asyncio.run(get())
""",
    "Flask": """
from flask import Flask
from sentry_sdk.integrations.flask import FlaskIntegration
sentry_sdk.init(integrations=[FlaskIntegration(), *logged])
app = Flask("shop")
app.get("/")(view)
app.wsgi_app = WsgiErrorAnswers(app.wsgi_app)
""",
    "Django": """
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.urls import path
from sentry_sdk.integrations.django import DjangoIntegration
settings.configure(ROOT_URLCONF="__main__", ALLOWED_HOSTS=["*"], SECRET_KEY="x")
sentry_sdk.init(integrations=[DjangoIntegration(), *logged])
urlpatterns = [path("", view)]
app = WsgiErrorAnswers(get_wsgi_application())
""",
}

VISITS = """
statuses = []
for Clock.now in (0, 59, 60, 61):
    statuses.append(visit().status_code)
assert {event["level"] for event in events} == {"error"}
result = statuses, [event["exception"]["values"][-1]["value"] for event in events]
"""


@pytest.mark.wide
@pytest.mark.parametrize("logging", ["logged", pytest.param("default", marks=pytest.mark.wide)])
@pytest.mark.parametrize("site", SITES)
def test_an_outage_makes_one_event_a_minute(site, logging, tmp_path):
    statuses, errors = run_beside_sentry(VIEW + SITES[site] + VISITS, tmp_path, logging)
    assert statuses == [503, 503, 504, 504]
    assert [error for error in errors if error != "caught"] == ["outage at 0", "outage at 60"]
    assert errors.count("caught") == 4  # the application's own events have no limit


WITHOUT_NODE = """
import socket
WsgiErrorAnswers = lambda app: app
closed_port = socket.socket()
closed_port.bind(("127.0.0.1", 0))
url = f"rafthttp://127.0.0.1:{closed_port.getsockname()[1]}?timeout=0.01"

def view(request=None):
    sentry_sdk.capture_exception(RaftError("caught"))
    use_adapter()
"""

ADAPTERS = {
    "Client": """
from rafthttp import Client
client = Client(url)

def use_adapter():
    client.cache.get("key")
""",
    "cache": """
def use_adapter():
    from rafthttp.contrib.django import Cache
    Cache(url, {}).get("key")
""",
    "Celery": """
def use_adapter():
    from celery import Celery
    celery = Celery(broker=url, broker_transport="rafthttp.contrib.celery:Transport")
    celery.send_task("receipt", retry=False)
""",
}


@pytest.mark.wide
@pytest.mark.parametrize(
    ("site", "adapter"), [("Django", "cache"), ("Flask", "Celery"), ("Flask", "Client")]
)
def test_the_limit_holds_for_a_site_that_only_uses_an_adapter(site, adapter, tmp_path):
    program = VIEW + WITHOUT_NODE + ADAPTERS[adapter] + SITES[site] + VISITS
    statuses, errors = run_beside_sentry(program, tmp_path, "logged")
    assert statuses == [500] * 4
    kinds = ["caught" if error == "caught" else "outage" for error in errors]
    assert kinds == ["caught", "outage", "caught"] * 2, errors  # at 0 s and 60 s


def test_an_sdk_without_a_global_scope_is_left_alone_and_a_later_one_is_still_found(monkeypatch):
    events, processors = ErrorEvents(), []
    scope = SimpleNamespace(add_error_processor=processors.append)
    for scopes in (SimpleNamespace(), SimpleNamespace(get_global_scope=lambda: scope)):
        monkeypatch.setitem(sys.modules, "sentry_sdk", SimpleNamespace(Scope=scopes))
        events.turn_on()
    assert len(processors) == 1
