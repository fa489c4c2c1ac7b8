"""A `RaftError` gives 503 or 504 in Flask, Django and plain WSGI; own handlers come first."""

import pytest
from django.core.signals import got_request_exception
from flask import Blueprint, Flask
from werkzeug.middleware.proxy_fix import ProxyFix
from werkzeug.test import Client

from harness.servers.error_ids import details, fields
from rafthttp.node.web.wsgi_errors import WsgiErrorAnswers
from rafthttp.raft.errors import Outcome, RaftError

OUTCOMES = pytest.mark.parametrize(
    ("outcome", "status"), [(Outcome.DEFINITE, 503), (Outcome.UNKNOWN, 504)]
)
WRAPPERS = {
    "none": lambda app: app,
    "visible": ProxyFix,
    "opaque": lambda app: lambda *arguments: app(*arguments),
}


def failing(error, wrap=WRAPPERS["none"]):
    app = Flask(__name__)

    @app.get("/")
    def view():
        raise error

    @app.after_request
    def vary(response):
        response.headers["Vary"] = "Origin"
        return response

    app.wsgi_app = WsgiErrorAnswers(wrap(app.wsgi_app))
    return app


@OUTCOMES
@pytest.mark.parametrize("wrapper", WRAPPERS)
@pytest.mark.parametrize("debug", [False, True])
def test_flask_answers_with_the_outcome(outcome, status, wrapper, debug, caplog):
    app = failing(RaftError("why", outcome=outcome), WRAPPERS[wrapper])
    app.debug = debug
    response = app.test_client().get("/")
    assert response.status_code == status
    assert response.json == fields(response.text, outcome.value)
    assert details(response.text, caplog.text).endswith("RaftError: why")
    assert response.content_length == len(response.data)
    if wrapper != "opaque":
        assert response.headers["Vary"] == "Origin"
        assert [record.name for record in caplog.records] == ["rafthttp.http"]


def test_another_error_stays_a_500():
    assert failing(KeyError("why")).test_client().get("/").status_code == 500


@pytest.mark.parametrize(
    ("handled", "own", "status"),
    [(RaftError, 429, 429), (RaftError, 500, 500), (Exception, 429, 429), (Exception, 500, 503)],
)
def test_a_handler_of_the_application_comes_first(handled, own, status):
    app = failing(RaftError("why", outcome=Outcome.DEFINITE))
    app.register_error_handler(handled, lambda error: ("own", own))
    assert app.test_client().get("/").status_code == status


def test_an_earlier_handler_and_that_of_a_blueprint_stay():
    app, part = Flask(__name__), Blueprint("part", __name__)

    def view():
        raise RaftError("why")

    app.add_url_rule("/", view_func=view)
    part.add_url_rule("/part", view_func=view)
    app.register_error_handler(RaftError, lambda error: ("own", 429))
    part.register_error_handler(RaftError, lambda error: ("own", 409))
    app.register_blueprint(part)
    app.wsgi_app = WsgiErrorAnswers(app.wsgi_app)
    assert [app.test_client().get(path).status_code for path in ("/", "/part")] == [429, 409]


@OUTCOMES
def test_the_500_of_django_is_replaced_and_closed(outcome, status):
    closed = []

    class Body(list):
        def close(self):
            closed.append(True)

    def app(environ, start_response):
        try:
            raise RaftError("why", outcome=outcome)
        except RaftError:
            got_request_exception.send(sender=None, request=None)
        start_response("500 Internal Server Error", [("Content-Length", "4"), ("Vary", "Origin")])
        return Body([b"oops"])

    response = Client(WsgiErrorAnswers(app)).get("/")
    assert (response.status_code, closed) == (status, [True])
    assert response.json == fields(response.text, outcome.value)
    assert (response.headers["Vary"], response.content_length) == ("Origin", len(response.data))


@OUTCOMES
@pytest.mark.parametrize("is_generator", [False, True])
def test_a_plain_application_may_raise(outcome, status, is_generator):
    def plain(environ, start_response):
        raise RaftError("why", outcome=outcome)

    def generator(environ, start_response):
        yield from plain(environ, start_response)

    app = WsgiErrorAnswers(generator if is_generator else plain)
    assert Client(app).get("/").status_code == status


def test_the_web_server_decides_whether_a_response_that_has_begun_is_replaced():
    calls = []

    def app(environ, start_response):
        start_response("200 OK", [])
        raise RaftError("why", outcome=Outcome.DEFINITE)

    WsgiErrorAnswers(app)({}, lambda *arguments: calls.append(arguments))
    assert calls[1][0] == "503 Service Unavailable"
    assert calls[1][2][0] is RaftError
