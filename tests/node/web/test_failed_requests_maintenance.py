"""The 503 of an operator's pause says that it is maintenance, and when to try again."""

import httpx
import pytest
from fastapi import FastAPI
from flask import Flask
from starlette.responses import HTMLResponse

from harness.servers.error_ids import fields
from rafthttp import Node, OverloadedError, StateMachine
from rafthttp.kv.refusals import refusal
from rafthttp.node.web.error_answers import ErrorAnswers
from rafthttp.node.web.failed_requests import Visit, current_visit
from rafthttp.node.web.wsgi_errors import WsgiErrorAnswers
from rafthttp.state.replica.refusals import paused_error
from rafthttp.support.effects import note_effect

BROWSER = {"Accept": "text/html"}


def refuse(*_):
    raise paused_error()


async def ask_asgi(app, headers):
    transport = httpx.ASGITransport(app)
    async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as client:
        return await client.get("/", headers=headers)


def ask_wsgi(app, headers):
    transport = httpx.WSGITransport(WsgiErrorAnswers(app))
    with httpx.Client(transport=transport, base_url="http://localhost") as client:
        return client.get("/", headers=headers)


async def ask_fastapi(view, headers, page=None):
    node = Node(StateMachine)
    app = node.mount(FastAPI())
    app.add_route("/", view)
    if page is not None:
        app.add_exception_handler(503, lambda *_: HTMLResponse(page))
    async with node:
        return await ask_asgi(app, headers)


async def ask_flask(view, headers, page=None):
    app = Flask(__name__)
    app.add_url_rule("/", "view", view)
    if page is not None:
        app.register_error_handler(503, lambda _: page)
    return ask_wsgi(app, headers)


async def ask_bare_asgi(view, headers):
    async def app(*_):
        view()

    return await ask_asgi(ErrorAnswers(app), headers)


async def ask_bare_wsgi(view, headers):
    return ask_wsgi(view, headers)


async def ask_like_django(view, headers):
    """Django reports the error by a signal, and answers 500 by itself."""

    def app(_environ, start_response):
        try:
            view()
        except OverloadedError as error:
            current_visit().errors.append(error)
        start_response("500 Internal Server Error", [])
        return [b"Server Error"]

    return ask_wsgi(app, headers)


SITES = [ask_fastapi, ask_flask, ask_bare_asgi, ask_bare_wsgi, ask_like_django]


@pytest.mark.parametrize("ask", SITES)
async def test_a_client_and_a_browser_learn_when_to_try_again(ask):
    answer = await ask(refuse, {})
    assert answer.json() == fields(answer.text, "definite", is_paused=True)
    for response in (answer, await ask(refuse, BROWSER)):
        assert (response.status_code, response.headers["Retry-After"]) == (503, "10")


@pytest.mark.parametrize("ask", [ask_fastapi, ask_bare_asgi, ask_bare_wsgi])
async def test_the_page_for_a_site_without_its_own_says_maintenance(ask):
    assert "The service is paused for maintenance" in (await ask(refuse, BROWSER)).text


@pytest.mark.parametrize("ask", [ask_fastapi, ask_flask])
async def test_the_page_of_a_site_gets_the_header(ask):
    response = await ask(refuse, BROWSER, page="We are back soon")
    assert (response.text, response.headers["Retry-After"]) == ("We are back soon", "10")


@pytest.mark.parametrize("ask", SITES)
async def test_an_overload_is_no_maintenance(ask):
    def overload(*_):
        raise OverloadedError("too many commands")

    answer = await ask(overload, {})
    assert answer.json() == fields(answer.text, "definite")
    assert "Retry-After" not in answer.headers


def test_a_request_that_may_have_taken_effect_is_not_invited_to_repeat():
    with (visit := Visit()):
        first_headers, _ = visit.answer(paused_error()).rewrite([], False, keeps_body=False)
        note_effect()  # as middleware does that saves a session
    answer = visit.correction(503)
    headers, body = answer.rewrite(first_headers, False, keeps_body=False)
    assert answer.status == 504
    assert "Retry-After" not in dict(headers)
    assert b"may have taken effect" in body


def test_the_error_handler_of_another_framework_gets_the_header():
    with Visit():
        body, status, headers = Node(StateMachine).error_response(paused_error())
    assert (status, headers["Retry-After"]) == (503, "10")
    assert b"paused for maintenance" in body


def test_the_key_value_service_says_so_too():
    response = refusal(paused_error(), None)
    assert (response.status_code, response.headers["Retry-After"]) == (503, "1")
    assert b"This is maintenance" in response.body
