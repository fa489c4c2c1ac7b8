"""A member on a thread shares the port of the standard library's `http.server`."""

import ssl
import threading
from contextlib import closing, contextmanager
from functools import partial
from http.client import HTTPConnection, HTTPSConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import trustme

from rafthttp import Client, Node


class Pages(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Length", "4")
        self.end_headers()
        self.wfile.write(b"page")


class Guarded(Pages):
    def parse_request(self):
        super().parse_request()
        self.send_error(401)
        return False


class OtherBuffers(Pages):
    rbufsize = 0
    wbufsize = -1
    timeout = 60


class Server(ThreadingHTTPServer):
    daemon_threads = False


@contextmanager
def serving(handler, context=None):
    with Server(("127.0.0.1", 0), handler) as server:
        if context is not None:
            server.socket = context.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()


def get(connection, path):
    connection.request("GET", path)
    with connection.getresponse() as response:
        return response.status, response.read().decode().strip()


def test_the_member_gets_only_its_paths_and_only_during_its_block():
    member = Node().in_thread()
    with serving(member.http_handler(Pages)) as address, closing(HTTPConnection(address)) as http:
        assert get(http, "/raft/healthz") == (503, "the member is not running")
        with member:
            assert get(http, "/rafting") == (200, "page")
            assert get(http, "/raft/healthz?verbose") == (200, "ok")
            assert get(http, "/raft/other") == (200, "page")
        assert get(http, "/raft") == (503, "the member is not running")


@pytest.mark.slow
@pytest.mark.parametrize("handler", [Pages, Guarded, OtherBuffers])
def test_a_stream_outlasts_the_handler_that_has_accepted_it(handler, monkeypatch, capsys):
    value = bytes(range(256)) * 1024
    member = Node().in_thread()
    with serving(member.http_handler(handler)) as address:
        monkeypatch.setenv("RAFTHTTP_ADDRESS", address)
        with member, Client([address]) as client:
            client.cache.set("key", value)
            assert client.cache.get("key") == value
    assert capsys.readouterr().err == ""  # where the server reports requests and errors


def test_a_server_with_tls_is_told_to_use_listen(caplog):
    authority = trustme.CA()
    server_context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(server_context)
    client_context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    authority.configure_trust(client_context)
    with (
        Node().in_thread() as member,
        serving(member.http_handler(Pages), server_context) as address,
        closing(HTTPSConnection(address, context=client_context)) as https,
    ):
        assert get(https, "/") == (200, "page")
        status, text = get(https, "/raft")
    assert status == 501
    assert "listen=" in text
    assert text in caplog.text


def test_a_handler_must_be_a_class():
    with pytest.raises(TypeError, match="apply it to the result"):
        Node().in_thread().http_handler(partial(Pages))
