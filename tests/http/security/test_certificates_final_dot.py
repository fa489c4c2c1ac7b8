"""A host with a final dot fits a certificate that names it with or without that dot."""

import socket
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from harness.servers.certificates import issue, make_authority, write_files
from rafthttp.cli import run
from rafthttp.http import TLSFiles, dial_tls
from rafthttp.kv.client import KVClient, ServiceError
from rafthttp.raft.errors import PeerUnreachableError
from rafthttp.raft.transport.tcp import TCPStreamLayer

pytestmark = pytest.mark.slow

ROOT = make_authority()
NAMES = pytest.mark.parametrize("name", ["n1.shop.test", "n1.shop.test.", "*.shop.test"])


@pytest.fixture
def serve(tmp_path, monkeypatch):
    """`with serve(name) as (address, paths)`: a server whose certificate has that name."""
    look_up = socket.getaddrinfo
    monkeypatch.setattr(
        socket, "getaddrinfo", lambda _, *rest, **options: look_up("127.0.0.1", *rest, **options)
    )
    (tmp_path / "ca.pem").write_bytes(ROOT.pem)
    paths = []

    class Refusing(BaseHTTPRequestHandler):
        def do_GET(self):
            paths.append(self.path)
            self.send_error(401)

    @contextmanager
    def serving(name):
        context = TLSFiles(**write_files(tmp_path, issue(ROOT, name), [])).server
        with ThreadingHTTPServer(("127.0.0.1", 0), Refusing) as server:
            server.socket = context.wrap_socket(server.socket, server_side=True)
            server.handle_error = lambda *_: None  # a client that only dials resets its connection
            thread = threading.Thread(target=server.serve_forever, args=[0.01])
            thread.start()
            try:
                yield f"n1.shop.test.:{server.server_port}", paths
            finally:
                server.shutdown()
                thread.join()

    return serving


@NAMES
async def test_a_member_dials_the_host(serve, tmp_path, name):
    with serve(name) as (address, _):
        stream = await dial_tls(TLSFiles(ca=tmp_path / "ca.pem"))(address, 10)
        assert stream.ssl_object.getpeercert()["subjectAltName"] == (("DNS", name),)
        stream.abort()


async def test_the_tcp_transport_dials_the_host(serve, tmp_path):
    layer = TCPStreamLayer("127.0.0.1:1", client_context=TLSFiles(ca=tmp_path / "ca.pem").client)
    with serve("n1.shop.test") as (address, _):
        stream = await layer.dial(address, 10)
        assert stream.ssl_object.getpeercert()["subjectAltName"] == (("DNS", "n1.shop.test"),)
        stream.abort()


@NAMES
async def test_a_client_of_the_key_value_service_reaches_the_host(serve, tmp_path, name):
    with serve(name) as (address, paths):
        async with KVClient(
            address, ssl=TLSFiles(ca=tmp_path / "ca.pem").client, timeout=1
        ) as client:
            with pytest.raises(ServiceError):
                await client.get("a")
    assert paths[0].startswith("/kv/a")


@NAMES
def test_status_reaches_the_host_with_a_token(serve, tmp_path, name):
    (tmp_path / "token").write_text("t" * 32)
    with serve(name) as (address, paths):
        flags = [f"--tls-ca={tmp_path}/ca.pem", f"--token-file={tmp_path}/token"]
        assert run(["status", f"--url=https://{address}", *flags]) == 1
    assert paths[0] == "/servers"


async def test_the_certificate_of_another_host_is_still_refused(serve, tmp_path):
    with (
        serve("n2.shop.test") as (address, _),
        pytest.raises(PeerUnreachableError, match=r"its certificate is not for n1\.shop\.test$"),
    ):
        await dial_tls(TLSFiles(ca=tmp_path / "ca.pem"))(address, 10)
