"""Django and Flask-Session save a session at each request, and only changes reach the log."""

import asyncio
from datetime import timedelta

import pytest
from anyio.from_thread import start_blocking_portal
from django.conf import UserSettingsHolder, global_settings, settings
from django.contrib.sessions.backends import cache as engine
from django.contrib.sessions.middleware import SessionMiddleware
from django.core.exceptions import ImproperlyConfigured
from django.http import HttpRequest, HttpResponse
from flask import Flask, request, session

from harness.waiting import wait_until
from rafthttp import ConfigError, Node
from rafthttp.contrib import cachelib, clients, django

LOGIN = {"user": "ada", "name": "ada", "cart": [{"id": 1, "price": 2.5}, {"id": 2}], "city": "Köln"}


@pytest.fixture(autouse=True)
def project():
    before = settings._wrapped
    settings._wrapped = UserSettingsHolder(global_settings)
    settings.SECRET_KEY = "secret"
    settings.SESSION_ENGINE = engine.__name__
    settings.SESSION_SAVE_EVERY_REQUEST = True
    yield
    settings._wrapped = before


@pytest.fixture
def writes(tmp_path, monkeypatch):
    """Run a member, and give a function that says whether a call has changed its cache."""

    def call_writes(call):
        before = node.process.typed.cluster.state.cache_index
        call()
        return node.process.typed.cluster.state.cache_index != before

    node = Node(data_dir=tmp_path)
    monkeypatch.setattr(clients, "find_members", lambda *_: node)
    # `with node` would run it in memory, where it has no local reads.
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(node):
        yield call_writes


def check_visits(writes, visit):
    """`visit` adds its keyword arguments to the session, and returns the session's user."""
    assert writes(lambda: visit(**LOGIN))
    wait_until(lambda: not any(writes(visit) for _ in range(5)), "visits write nothing")
    assert writes(lambda: visit(user="bob"))
    assert visit() == "bob"


@pytest.mark.slow
def test_django_writes_only_a_changed_session(writes, monkeypatch):
    cache = django.Cache("", {"OPTIONS": {"REFRESH_AFTER": 60}})
    monkeypatch.setattr(engine, "caches", {"default": cache})
    cookies = {}

    def visit(**changes):
        def view(incoming):
            if changes:
                incoming.session.update(changes)
            return HttpResponse(incoming.session["user"])

        incoming = HttpRequest()
        incoming.COOKIES = cookies
        response = SessionMiddleware(view)(incoming)
        cookies["sessionid"] = response.cookies["sessionid"].value
        return response.content.decode()

    check_visits(writes, visit)


@pytest.mark.slow
def test_flask_session_writes_only_a_changed_session(writes):
    from flask_session import Session

    app = Flask("shop")
    cache = cachelib.Cache("secret", refresh_after=60)
    app.config.update(SESSION_TYPE="cachelib", SESSION_CACHELIB=cache)
    Session(app)

    @app.post("/")
    def view():
        if request.json:
            session.update(request.json)
        return session["user"]

    def visit(**changes):
        response = browser.post("/", json=changes)
        assert "Set-Cookie" in response.headers  # so the session was saved
        return response.text

    browser = app.test_client()
    check_visits(writes, visit)


@pytest.mark.slow
def test_each_form_of_set_is_left_out_and_returns_the_usual_result(writes):
    of_django = django.Cache("rafthttp://?refresh_after=60", {"OPTIONS": {"STALE": True}})
    of_flask = cachelib.Cache("secret", members="rafthttp://?refresh_after=1m")
    values = {"a": LOGIN, "b": 2}

    def save_all():
        of_django.get_many(values)
        of_flask.get_many(*values)
        assert of_django.set_many(values) == []
        assert asyncio.run(of_django.aset_many(values)) == []
        assert asyncio.run(of_django.aset("a", LOGIN)) is None
        assert of_flask.set_many(values) == ["a", "b"]
        assert of_flask.set("a", LOGIN) is True

    wait_until(lambda: not writes(save_all), "no set writes")
    assert writes(lambda: of_django.set("a", LOGIN, version=2))
    settings.SECRET_KEY_FALLBACKS = [settings.SECRET_KEY]
    settings.SECRET_KEY = "next"
    assert writes(lambda: of_django.set("a", LOGIN))


def test_blocking_and_async_calls_know_the_same_pending_writes():
    cluster = cachelib.Cache("secret")._cluster
    assert cluster.blocking._pending is cluster.on_loop._pending


@pytest.mark.slow
def test_without_local_reads_every_set_writes(writes):
    options = {"local_reads": False, "refresh_after": timedelta(minutes=1)}
    of_django = django.Cache("", {"OPTIONS": options})
    of_flask = cachelib.Cache("secret", **options)
    local_django = django.Cache("", {"OPTIONS": {"REFRESH_AFTER": 60}})
    local_flask = cachelib.Cache("secret", refresh_after=60)
    # The table must show the value under a lease, or any set would write.
    wait_until(lambda: not writes(lambda: local_django.set("a", 1)), "a set is left out")
    assert writes(lambda: of_django.set("a", 1))
    wait_until(lambda: not writes(lambda: local_flask.set("a", 1)), "a set is left out")
    assert writes(lambda: of_flask.set("a", 1))


@pytest.mark.parametrize("local_reads", [True, False])
@pytest.mark.parametrize("wrong", [True, -1, float("nan"), "soon"])
def test_a_wrong_value_is_refused_by_its_name(wrong, local_reads):
    options = {"local_reads": local_reads, "refresh_after": wrong}
    with pytest.raises(ImproperlyConfigured, match="REFRESH_AFTER"):
        django.Cache("", {"OPTIONS": options})
    with pytest.raises(ConfigError, match="refresh_after"):
        cachelib.Cache("secret", **options)


def test_django_refuses_the_option_outside_options():
    with pytest.raises(ImproperlyConfigured, match="move REFRESH_AFTER into OPTIONS"):
        django.Cache("", {"REFRESH_AFTER": 60})
