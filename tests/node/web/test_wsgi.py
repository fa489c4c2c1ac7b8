"""`node.wsgi` takes what users pass to it, and takes connections from servers in this process."""

import http.client
import random
import socket
import threading
from contextlib import closing, contextmanager
from types import SimpleNamespace

import pytest
from fastapi import FastAPI
from flask import Flask
from werkzeug.serving import make_server
from werkzeug.test import EnvironBuilder, run_wsgi_app

from harness.servers.echoing_member import echoing_member
from rafthttp import ConfigError, Node, StateMachine
from rafthttp.host.passing import Passer
from rafthttp.host.place.place import Reservation
from rafthttp.node.web.wsgi import wsgi

LARGEST = 200_000


class Empty(StateMachine):
    pass


node = Node(Empty)


def hello(environ, start_response):
    start_response("200 OK", [])
    return [b"hello"]


async def takes_two(scope, receive):
    pass


@pytest.mark.parametrize("app", [FastAPI(), takes_two, None, "app:app"])
def test_what_is_no_wsgi_application_is_refused_with_a_remedy(app):
    with pytest.raises(ConfigError, match=r"get_wsgi_application\(\).*node\.mount"):
        node.wsgi(app)


def test_mount_names_wsgi_to_a_wsgi_application():
    with pytest.raises(ConfigError, match=r"needs node\.wsgi"):
        node.mount(Flask(__name__))


class Counting:
    """Replaces `wsgi.input`, as monitoring agents do."""

    def __init__(self, app):
        self.app = app

    def __call__(self, environ, start_response):
        environ["wsgi.input"] = SimpleNamespace(read=environ["wsgi.input"].read)
        return self.app(environ, start_response)


@contextmanager
def serving(app):
    server = make_server("127.0.0.1", 0, app, threaded=True)
    thread = threading.Thread(target=server.serve_forever, args=(0.01,))
    thread.start()
    try:
        yield server.port
    finally:
        server.shutdown()
        thread.join()


def put(port, body, **options):
    with closing(http.client.HTTPConnection("127.0.0.1", port, 60)) as connection:
        connection.request("PUT", "/raft?op=a%20b", body, **options)
        response = connection.getresponse()
        return response.status, response.read()


@pytest.mark.slow
@pytest.mark.parametrize("wrap", [lambda app: app, Counting], ids=["direct", "wrapped"])
def test_bodies_of_any_size_and_framing_reach_the_member(wrap):
    choices = random.Random(31)
    with (
        echoing_member() as host,
        serving(wrap(wsgi(hello, "/raft", Passer(host, 60, LARGEST)))) as port,
    ):
        for size in (0, 1, LARGEST, *(choices.randrange(20_000) for _ in range(5))):
            body = choices.randbytes(size)
            cut = choices.randrange(size + 1)
            for sent in (body, iter([body[:cut], body[cut:]])):
                assert put(port, sent) == (200, b"PUT /raft?op=a%20b\n" + body)


def test_a_worker_that_reads_the_body_keeps_the_limits():
    with echoing_member() as host:
        with serving(Counting(wsgi(hello, "/raft", Passer(host, 60, LARGEST)))) as port:
            assert put(port, bytes(LARGEST + 1))[0] == 413
            assert put(port, iter([bytes(LARGEST + 1)]))[0] == 413
            assert put(port, b"", headers={"Content-Length": "-1"})[0] == 400
        with serving(Counting(wsgi(hello, "/raft", Passer(host, 0.05, LARGEST)))) as port:
            assert put(port, b"half", headers={"Content-Length": "8"})[0] == 408
            assert put(port, b"8\r\nhalf", headers={"Transfer-Encoding": "chunked"})[0] == 408


def test_a_flask_application_stays_one_and_its_test_client_reaches_the_member():
    app = Flask(__name__)
    with echoing_member() as host:
        assert wsgi(app, "/raft", Passer(host, 60, LARGEST)) is app
        app.add_url_rule("/", view_func=lambda: "hello")
        client = app.test_client()
        assert client.get("/").text == "hello"
        assert client.get("/raft/readyz").text == "ok\n"
        assert client.head("/raft/readyz").status_code == 200
        assert client.put("/raft?op=a", data=b"body").text == "PUT /raft?op=a\nbody"
        assert host.calls == {"TEST"}


@pytest.mark.parametrize(
    ("more", "cause"),
    [
        ({"SERVER_SOFTWARE": "waitress"}, b"waitress shows no socket"),
        ({"SERVER_PROTOCOL": "HTTP/2.0", "gunicorn.socket": socket.socket}, b"not HTTP/1"),
    ],
)
def test_a_server_without_a_plain_socket_answers_501_and_serves_the_application(
    more, cause, caplog
):
    def get(path):
        environ = EnvironBuilder(path).get_environ() | more
        body, status, _ = run_wsgi_app(app, environ, buffered=True)
        return status, b"".join(body)

    with echoing_member() as host:
        app = wsgi(hello, "/raft", Passer(host, 60, LARGEST))
        status, text = get("/raft/healthz")
        assert (status, cause in text) == ("501 Not Implemented", True)
        assert get("/rafting") == ("200 OK", b"hello")
        assert host.calls == {"WEB_SERVER"}
        assert (b"--listen" in text, caplog.text.count("--listen")) == (True, 1)
        host.reservation = lambda: Reservation(listen="127.0.0.1:1")
        assert get("/raft/healthz") == ("200 OK", b"ok\n")
