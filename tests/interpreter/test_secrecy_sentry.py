"""Sentry gets no secret, also by logged errors and breadcrumbs.

Sentry patches libraries for good, so each test runs a process of its own.
"""

import os
import sys

import pytest

from harness.processes.program import Program
from harness.servers.ports import free_ports
from rafthttp import http

pytestmark = pytest.mark.wide

SECRET = http.new_secret()

REPORTING = """
import logging, sentry_sdk
from sentry_sdk.integrations.httpx import HttpxIntegration
from sentry_sdk.integrations.logging import LoggingIntegration

class ToFile(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        with open("events", "a") as file:
            print(envelope.serialize().decode(), file=file)

logging.getLogger("httpx").setLevel(logging.INFO)
sentry_sdk.init(
    "http://key@127.0.0.1/1", transport=ToFile, release="1",
    auto_enabling_integrations=False,
    integrations=[HttpxIntegration(), LoggingIntegration(event_level=logging.ERROR)],
)
"""

REQUESTS = """
import asyncio, base64, os, reporting, sentry_sdk
from aiohttp import test_utils, web
from rafthttp import RaftHttpError, http
from rafthttp.http.servers.aiohttp import AiohttpEndpoint
from rafthttp.kv.client import KVClient

SECRET = os.environ["PASSWORD"]

async def fail(*_):
    raise LookupError("the callback has failed")

async def report(call):
    try:
        await call
    except RaftHttpError:
        sentry_sdk.capture_exception()

async def ask(port, dial=http.dial_tcp(), headers=http.token_headers(SECRET)):
    layer = http.Layer("/raft", "127.0.0.1:1", http.Handler(), dial, headers=headers)
    await report(layer.dial(f"127.0.0.1:{port}", 10))
    await report(layer.forward(f"127.0.0.1:{port}", "op", b"body", 10))
    await layer.close()

async def check_login(request):
    login = base64.b64decode(request.headers["Authorization"].split()[1]).decode()
    return web.Response(status=418 if login == f"me:{SECRET}" else 401)

async def main():
    async with http.Listener(http.Handler(authorize=fail), "127.0.0.1", 0) as listener:
        await ask(listener.port)
        await ask(listener.port, dial=fail)
        await ask(listener.port, headers=fail)
    resetting = await asyncio.start_server(lambda _, out: out.transport.abort(), "127.0.0.1", 0)
    await ask(resetting.sockets[0].getsockname()[1])
    app = web.Application()
    AiohttpEndpoint(http.Handler(authorize=fail)).mount(app, "/raft")
    app.router.add_get("/kv/key", check_login)
    async with test_utils.TestServer(app) as server:
        await ask(server.port)
        async with KVClient(f"http://me:{SECRET}@127.0.0.1:{server.port}") as client:
            await report(client.get("key"))

asyncio.run(main())
"""

SHOP = """
import reporting, rafthttp
node = rafthttp.Node()

@node.task
def receipt() -> None: ...

async def main():
    async with node:
        pass
"""


@pytest.fixture
def run(tmp_path):
    """Return a function that runs a program, and returns its output and Sentry's events."""
    (tmp_path / "reporting.py").write_text(REPORTING)
    (tmp_path / "shop.py").write_text(SHOP)
    (tmp_path / "events").touch()
    http.write_secret(tmp_path / "too-short", f"{SECRET}\nshort")

    def run_program(program, **variables):
        ended = Program.run(
            [sys.executable, "-c", program],
            cwd=tmp_path,
            env=os.environ | {"PASSWORD": SECRET, "XDG_STATE_HOME": str(tmp_path)} | variables,
            capture_output=True,
            text=True,
            timeout=40,
        )
        return ended.stdout + ended.stderr, (tmp_path / "events").read_text()

    return run_program


def leaks(text):
    keys = [http.role_key(SECRET, role)[:12] for role in http.Role]
    return [text.partition(key)[0][-600:] for key in keys if key in text]


def test_failed_requests_send_no_token_or_password(run):
    output, events = run(REQUESTS)
    assert "answered 418" in events, output  # the login has reached the server
    for text in ("`authorize` raised", "headers= failed", "cannot dial", "HTTP Request: GET"):
        assert text in events
    assert not leaks(output + events)


COMMAND = "import reporting, rafthttp.cli; rafthttp.cli.main({!r}.split())"
STARTS = {
    "member": COMMAND.format("member shop:node --listen ADDRESS"),
    "serve": COMMAND.format("serve --id n1 --listen ADDRESS"),
    "automatic member process": "import asyncio, shop; asyncio.run(shop.main())",
}


@pytest.mark.parametrize("name", STARTS)
def test_a_failed_start_sends_no_secret(name, run, tmp_path):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    output, events = run(
        STARTS[name].replace("ADDRESS", address),
        RAFTHTTP_SECRET_FILE="too-short",
        RAFTHTTP_MEMBERS=address,
        RAFTHTTP_ADDRESS=address,
        RAFTHTTP_DATA_DIR=str(tmp_path / "data"),
        RAFTHTTP_WORKERS="1",
    )
    assert "too-short, line 2" in output + events
    assert not leaks(output + events)


def test_a_failed_start_of_a_task_worker_sends_no_password(run):
    output, events = run(
        COMMAND.format("worker shop:node"), RAFTHTTP_MEMBERS=f"http://me:{SECRET}@127.0.0.1:1"
    )
    assert "has more than an address" in output + events
    assert not leaks(output + events)
