"""Requests for `/raft` reach the member through each web server, with all guards and limits."""

import http.client
import json
import os
import re
import socket
import ssl
import time
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import msgspec
import psutil
import pytest

from harness.hosts import DJANGO, FASTAPI, FLASK, Hosts, gunicorn, paused, single, uvicorn, uwsgi
from harness.releases.library import PREVIOUS, build
from harness.servers.client_streams import ClientStream, client_layer
from harness.servers.error_ids import fields
from harness.servers.ports import free_ports
from harness.servers.table import TlsFiles
from harness.servers.worker_table import ACCEPTED, REFUSED
from harness.waiting import TIMEOUT_SECONDS, wait_until
from rafthttp.http.incoming.budgets import DRAIN_SECONDS
from rafthttp.http.security.identity import NOBODY, Identity
from rafthttp.http.security.roles import Role, role_key
from rafthttp.http.security.signatures import DIGEST_HEADER, digest

PAGE = Path(__file__).parents[3] / "docs" / "processes" / "web-servers.md"
SERVERS = {name: server for row in ACCEPTED.values() for name, server in row.items()}
COMMON = ("sync", "httptools-uvloop", "uwsgi", "hypercorn")
UPGRADE = (("Upgrade", "raft"), ("Connection", "Upgrade"))
WEBSOCKET = (
    ("Upgrade", "websocket"),
    ("Connection", "Upgrade"),
    ("Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ=="),
    ("Sec-WebSocket-Version", "13"),
    ("Sec-WebSocket-Protocol", "raft"),
)


def each(names):
    return [pytest.param(name, marks=[] if name in COMMON else pytest.mark.soak) for name in names]


def head(method, target, *fields, version="1.1"):
    lines = [f"{method} {target} HTTP/{version}", "Host: localhost", *map(": ".join, fields)]
    return "\r\n".join([*lines, "", ""]).encode()


def padded_call(size_bytes):
    """Return a client's request to open a session. A later release may add fields to it."""
    return msgspec.msgpack.encode([10.0, ["open", os.urandom(size_bytes)]])


def response_on(sock, method="GET"):
    """Return the final response, behind which the connection must end."""
    with closing(http.client.HTTPResponse(sock, method=method)) as response:
        file = sock.makefile("rb", buffering=0)
        response.fp.close()
        response.fp = file
        response.begin()
        response.text = b""
        while piece := response.read(1 << 16):
            response.text += piece
    try:
        assert sock.recv(1) == b""
    except ConnectionResetError:
        assert response.status >= 400, "a reset is only for a body that nobody has read"
    return response


class Peer:
    """Sends bytes to the only host of a cluster, and signs as a member."""

    def __init__(self, name, hosts, address=None):
        self.name = name
        self.host = hosts[0]
        self.address = address
        self.identity = Identity("peer", hosts.secret_file.read_text().split())

    def connect(self):
        if self.address is None:
            return socket.create_connection(("127.0.0.1", self.host.port), TIMEOUT_SECONDS)
        sock = socket.socket(socket.AF_UNIX)
        sock.settimeout(TIMEOUT_SECONDS)
        sock.connect(self.address)
        return sock

    def exchange(self, data):
        with self.connect() as sock:
            began = time.monotonic()
            try:
                sock.sendall(data)
            except ConnectionError:
                assert time.monotonic() - began >= DRAIN_SECONDS, "a refused body was not drained"
            return response_on(sock, data.partition(b" ")[0].decode())

    def signed(self, method, query, body=b"", path="/raft"):
        who = self.exchange(head("GET", path, *self.identity.sign_request(NOBODY, "GET", "")))
        run_id = re.search(r'nonce="(\w+)"', who.headers["Signature-Input"])[1]
        fields = ((DIGEST_HEADER, digest(body)),) if body else ()
        return (*fields, *self.identity.sign_request(run_id, method, query, fields))

    def put(self, body, *fields, path="/raft"):
        """Return the head of a call with this body."""
        fields = fields or (("Content-Length", str(len(body))),)
        return head("PUT", f"{path}?op=call", *self.signed("PUT", "op=call", body, path), *fields)


@pytest.fixture(scope="module", params=each(SERVERS))
def peer(request, tmp_path_factory):
    with Hosts(tmp_path_factory.mktemp("host"), SERVERS[request.param], size=1) as hosts:
        yield Peer(request.param, hosts)
    assert not re.search(r"Traceback|ERROR|ResourceWarning", hosts[0].output()), hosts[0].output()


@pytest.mark.gate
def test_the_page_has_the_tested_servers():
    section = PAGE.read_text("utf-8").partition("## Several workers")[2].partition("\n## ")[0]
    rows = dict(re.findall(r"^\| (.+) \| (ok|501) \|$", section, re.MULTILINE))
    assert rows == dict.fromkeys(ACCEPTED, "ok") | dict.fromkeys(REFUSED, "501")


def test_probes_are_answered_and_end_the_connection(peer):
    assert peer.exchange(head("GET", "/raft/healthz", ("Connection", "keep-alive"))).text == b"ok\n"
    assert peer.exchange(head("GET", "/raft/readyz?a=%20", version="1.0")).text == b"ok\n"
    assert peer.exchange(head("HEAD", "/raft/readyz")).status == 200
    assert peer.host.request("GET", "/raft/other").status == 404


def test_the_guards_of_the_endpoint_hold(peer):
    body = padded_call(10)
    call = peer.put(body)
    assert peer.exchange(call + body).status == 200
    assert peer.exchange(call + body).status == 409
    assert b"was changed" in peer.exchange(peer.put(body) + padded_call(10)).text
    assert peer.exchange(head("GET", "/raft", *UPGRADE)).status == 403
    assert peer.exchange(head("GET", "/raft", *WEBSOCKET)).status == 403
    assert peer.exchange(head("PATCH", "/raft")).status == 405
    from_page = peer.put(body, ("Content-Length", str(len(body))), ("Origin", "http://a"))
    assert b"web pages" in peer.exchange(from_page + body).text
    twice = peer.put(body, ("Content-Length", str(len(body))), (DIGEST_HEADER, digest(b"other")))
    assert peer.exchange(twice + body).status == 403


@pytest.mark.gate
@pytest.mark.parametrize("carrier", ["auto", "websocket"])
async def test_a_clients_call_stream_reaches_the_member(peer, carrier):
    async with client_layer(role_key(peer.identity.secrets[0], Role.CLIENT), carrier) as layer:
        stream = await ClientStream.open(layer, peer.host.address)
        for size_bytes in (0, 70_000):
            assert (await stream.call(padded_call(size_bytes)))[0] == 200


@pytest.mark.gate
@pytest.mark.parametrize("size_bytes", [0, 3000, 8000, 70_000, 3 << 20])
def test_a_body_arrives_whole_however_much_the_server_has_read(peer, size_bytes):
    body = padded_call(size_bytes)
    assert peer.exchange(peer.put(body) + body).status == 200


@pytest.mark.gate
def test_a_chunked_body_arrives_or_the_answer_asks_for_a_length(peer):
    body = padded_call(100_000)
    pieces = [body[start : start + 7001] for start in range(0, len(body), 7001)]
    chunks = b"".join(b"%x\r\n%b\r\n" % (len(piece), piece) for piece in [*pieces, b""])
    response = peer.exchange(peer.put(body, ("Transfer-Encoding", "chunked")) + chunks)
    assert response.status == (411 if "uwsgi" in peer.name else 200)


@pytest.mark.gate
def test_a_client_that_expects_100_gets_it(peer):
    body = padded_call(10)
    call = peer.put(body, ("Content-Length", str(len(body))), ("Expect", "100-continue"))
    with peer.connect() as sock:
        sock.sendall(call)
        assert sock.recv(12, socket.MSG_PEEK) == b"HTTP/1.1 100"
        sock.sendall(body)
        assert response_on(sock).status == 200


@pytest.mark.gate
def test_a_body_past_the_limit_is_refused(peer):
    body = bytes(20 << 20)
    assert peer.exchange(peer.put(body) + body).status == 413


@pytest.mark.gate
def test_a_slow_body_arrives_and_occupies_no_worker(peer):
    body = padded_call(1000)
    call = peer.put(body)
    with peer.connect() as sock:
        sock.sendall(call + body[:500])
        if "uwsgi" not in peer.name:  # which shows no bytes that it has read ahead
            assert peer.host.request("GET", "/process", timeout=8).status == 200
        sock.sendall(body[500:])
        assert response_on(sock).status == 200


@pytest.mark.soak
def test_a_body_that_does_not_end_gets_408(peer):
    body = padded_call(1000)
    assert peer.exchange(peer.put(body) + body[:500]).status == 408


@pytest.mark.gate
def test_a_kept_connection_serves_the_application_first_and_nothing_behind(peer):
    count = peer.host.call("count")
    write = head("POST", "/call/write", ("Content-Length", "5")) + b'["a"]'
    with closing(http.client.HTTPConnection(peer.host.address, timeout=TIMEOUT_SECONDS)) as kept:
        kept.request("GET", "/process")
        assert kept.getresponse().read()
        is_kept = kept.sock is not None and "uwsgi" not in peer.name  # which closes unannounced
        with kept.sock if is_kept else peer.connect() as sock:
            sock.sendall(head("GET", "/raft/healthz") + write)
            assert response_on(sock).text == b"ok\n"
    assert peer.host.call("count") == count


@pytest.mark.gate
@pytest.mark.parametrize("fields", [UPGRADE, WEBSOCKET], ids=["raw", "websocket"])
def test_an_upgrade_becomes_a_stream_of_the_member_alone(peer, fields):
    upgrade = head("GET", "/raft", *peer.signed("GET", ""), *fields)
    with peer.connect() as sock:
        sock.sendall(upgrade)
        assert sock.recv(4096).startswith(b"HTTP/1.1 101")

        def holders():
            return [pid for pid in peer.host.processes() if has_connection(pid, sock)]

        wait_until(lambda: holders() == [peer.host.member()], "only the member has the socket")
        assert peer.host.request("GET", "/process").status == 200
        sock.setblocking(False)
        with pytest.raises(BlockingIOError):  # the web server has neither written nor shut it down
            sock.recv(1)


def has_connection(pid, sock):
    return any(one.raddr == sock.getsockname() for one in psutil.Process(pid).net_connections())


@pytest.mark.gate
def test_no_descriptor_is_left_and_no_line_in_the_access_log(peer):
    def descriptors():
        return sum(psutil.Process(pid).num_fds() for pid in peer.host.processes())

    before = descriptors()
    for _ in range(40):
        assert peer.exchange(head("GET", "/raft/healthz?quiet")).status == 200
        with peer.connect() as sock:  # a client that leaves at once
            sock.sendall(head("GET", "/raft/healthz"))
    assert peer.host.request("GET", "/process?loud").status == 200
    wait_until(lambda: descriptors() <= before, "all descriptors are closed")
    if "uwsgi" not in peer.name:  # its log is off
        peer.host.wait_for_output("/process?loud")
    assert "?quiet" not in peer.host.output()


@pytest.mark.gate
def test_a_stopped_member_gives_a_definite_503_and_never_serves_that_request(peer):
    body = padded_call(1 << 20)
    call = peer.put(body) + body
    with paused(peer.host.member()):
        refusal = peer.exchange(call)
        assert (refusal.status, refusal.headers["Raft-Outcome"]) == (503, "definite")
        assert b"busy or stopped" in refusal.text
        began = time.monotonic()
        assert {peer.exchange(head("GET", "/raft/readyz")).status for _ in range(8)} == {503}
        assert time.monotonic() - began < 8 * 2, "each request has waited as long as the first"
    peer.host.wait_ready()
    assert peer.exchange(call).status == 200  # it would be 409 the second time


@pytest.mark.parametrize("app", [FLASK, pytest.param(FASTAPI, marks=pytest.mark.soak)])
def test_a_unix_socket_and_a_prefix_work(tmp_path, tmp_path_factory, app):
    address = str(tmp_path_factory.mktemp("s") / "s")
    server = gunicorn("-b", f"unix:{address}", app=app, workers=1)
    prefix = "/api" if app == FLASK else ""
    with Hosts(tmp_path, server, size=1, starts=False, variables={"SCRIPT_NAME": prefix}) as hosts:
        hosts[0].edit("shared.py", "Node(Ledger)", f'Node(Ledger, path="{prefix}/raft")')
        hosts[0].start()
        wait_until(lambda: hosts[0].request("GET", f"{prefix}/raft/readyz").status == 200)
        peer, body = Peer("", hosts, address), padded_call(100_000)
        assert peer.exchange(peer.put(body, path=f"{prefix}/raft") + body).status == 200


def test_the_503_of_a_member_that_cannot_start_leads_to_the_reason(tmp_path):
    with Hosts(tmp_path, gunicorn(workers=1), size=1, starts=False) as (host,):
        failing = 'import sys\nassert "gunicorn" in sys.modules, "no such table"\nnode = '
        host.edit("shared.py", "node = ", failing)
        host.start()
        wait_until(lambda: "no such table" in host.details("/raft/healthz"))
        for path in ("/raft", "/raft/healthz"):
            assert "no such table" not in host.request("GET", path).text
        assert host.request("GET", "/raft/healthz").status == 503
        assert host.request("GET", "/process").status == 200


def test_a_raft_error_of_a_django_view_gives_503_or_504(tmp_path):
    with Hosts(tmp_path, gunicorn(app=DJANGO, workers=1), size=1, starts=False) as (host,):
        host.edit("threaded.py", "import Client", "import Client, Outcome, RaftError")
        host.edit(
            "threaded.py", "return client.call(", 'raise RaftError("why", outcome=Outcome(name))#'
        )
        host.start()
        host.wait_ready()
        for outcome, expected in (("definite", 503), ("unknown", 504)):
            status, text = host.try_call(outcome)
            assert (status, json.loads(text)) == (expected, fields(text, outcome))


def test_the_test_client_of_flask_finds_a_member_without_settings(tmp_path):
    program = (
        "from flask_app import app; client = app.test_client();"
        " print(client.get('/raft/healthz').text, client.get('/raft/readyz').text)"
    )
    with Hosts(tmp_path, gunicorn(), size=1, has_settings=False, starts=False) as (host,):
        done = host.run("-c", program)
        assert done.stdout.startswith("ok\n the node runs alone"), done
        assert not host.processes()


@pytest.mark.soak
def test_uwsgi_passes_only_the_connections_of_its_http_socket(tmp_path):
    routed, internal = (f"127.0.0.1:{port}" for port in free_ports(2))
    server = uwsgi("--socket", internal, "--http", routed, "--http-to", internal, workers=1)
    with (
        Hosts(tmp_path, server, size=1),
        closing(http.client.HTTPConnection(routed, timeout=TIMEOUT_SECONDS)) as connection,
    ):
        connection.request("GET", "/raft/readyz")
        assert connection.getresponse().status == 501


@pytest.mark.parametrize("name", each(name for row in REFUSED.values() for name in row))
def test_a_server_without_a_plain_socket_answers_501_with_the_remedy(tmp_path, name):
    server = next(row[name] for row in REFUSED.values() if name in row)
    with Hosts(tmp_path, server, size=1, starts=False) as (host,):
        host.start()
        wait_until(lambda: host.request("GET", "/process").status == 200)
        for path in ("/raft", "/raft/healthz", "/raft/readyz"):
            status, text = host.request("GET", path)
            assert (status, "rafthttp member MODULE:NODE --listen" in text) == (501, True)


@pytest.mark.parametrize("app", [FLASK, pytest.param(FASTAPI, marks=pytest.mark.soak)])
def test_tls_that_ends_in_the_worker_gets_501(tmp_path, app):
    tls = TlsFiles.create(tmp_path)
    server = gunicorn("--certfile", tls["cert"], "--keyfile", tls["key"], app=app, workers=1)
    context = ssl.create_default_context(cafile=tls["ca"])
    with Hosts(tmp_path, server, size=1, starts=False) as (host,):
        host.start()
        host.wait_for_output("Booting worker")
        with closing(http.client.HTTPSConnection(host.address, context=context)) as connection:
            connection.request("GET", "/raft/readyz")
            response = connection.getresponse()
            assert (response.status, b"--listen HOST:PORT" in response.read()) == (501, True)


def write_on_each(hosts):
    for host in hosts:
        hosts.lead(host)
        for writer in hosts:
            writer.write(f"{host} {writer}")
    expected = [f"{host} {writer}" for host in hosts for writer in hosts]
    assert [host.read() for host in hosts] == [expected] * 3


def test_three_hosts_with_different_servers_form_write_and_leave_no_process(tmp_path):
    servers = [gunicorn(workers=2), uwsgi(app=DJANGO, workers=2), uvicorn(workers=2)]
    with Hosts(tmp_path, servers, is_formed=False) as hosts:
        write_on_each(hosts)


@pytest.mark.soak
@pytest.mark.parametrize("name", SERVERS)
def test_three_hosts_form_write_and_leave_no_process(tmp_path, name):
    with Hosts(tmp_path, with_two_workers(SERVERS[name]), is_formed=False) as hosts:
        write_on_each(hosts)


@pytest.mark.soak
@pytest.mark.parametrize("name", ["sync", "httptools-uvloop"])
def test_a_member_of_the_previous_release_leads_and_follows(tmp_path, name):
    with Hosts(tmp_path, single(build(PREVIOUS))) as hosts:
        for host in hosts.others(hosts[0]):
            host.stop()
            host.start(with_two_workers(SERVERS[name]))
            host.wait_ready()
        write_on_each(hosts)


def with_two_workers(server):
    for flag in {"-w", "--processes", "--workers"} & {*server.command}:
        at = server.command.index(flag) + 1
        command = (*server.command[:at], "2", *server.command[at + 1 :])
        server = replace(server, command=command, workers=2)
    return server
