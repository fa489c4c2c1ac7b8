"""No client, adapter or start shows a secret in the reports of `traceback`, Django and Sentry.

The secrets are global and computed, so neither the variables nor the lines of a test show them.
"""

import asyncio
import hashlib
import io
import logging
import traceback
from contextlib import AsyncExitStack, nullcontext
from unittest.mock import AsyncMock, Mock

import celery
import flask
import kombu
import msgspec
import pytest
import trustme
from django.conf import UserSettingsHolder, global_settings, settings
from django.core.exceptions import ImproperlyConfigured
from django.views.debug import ExceptionReporter
from starlette.applications import Starlette
from starlette.routing import Route

from harness.servers.ports import free_ports
from harness.waiting import until
from rafthttp import AsyncClient, Client, ConfigError, Node, RaftHttpError, cli, http
from rafthttp.admin import admin_app
from rafthttp.contrib import cachelib, channels, flask_caching, limits
from rafthttp.contrib.celery.backend import Backend
from rafthttp.contrib.celery.transport import Transport
from rafthttp.contrib.django import Cache, Tasks
from rafthttp.kv.app import create_app
from rafthttp.kv.client import KVClient, ServiceError
from rafthttp.kv.state import KeyValues
from rafthttp.node.web.asgi_passing import AsgiPasser
from rafthttp.node.web.wsgi import WsgiFront
from rafthttp.raft.transport.socket_stream import TransportStream
from rafthttp.raft.types import Configuration, Server

pytestmark = pytest.mark.usefixtures("own_adapters")

SECRET = hashlib.sha256(b"a secret, token or password").hexdigest()
OTHER_SECRET = hashlib.sha256(b"the secret of a peer").hexdigest()
NEVER_SHOWN = [
    *(http.role_key(secret, role)[:12] for secret in (SECRET, OTHER_SECRET) for role in http.Role),
    "PRIVATE KEY-",
]
REDIS = f"redis://:{SECRET}@127.0.0.1:1/0"
WITH_LOGIN = f"rafthttp://me:{SECRET},{SECRET};{SECRET}@127.0.0.1:1"
SECONDS = 0.2


def by_traceback(error):
    return "".join(traceback.TracebackException.from_exception(error, capture_locals=True).format())


def by_django(error):
    data = ExceptionReporter(None, type(error), error, error.__traceback__).get_traceback_data()
    return str([data["exception_value"], data["frames"]])


def by_sentry(error):
    """Return the event before Sentry's scrubber, which knows only some names of variables."""
    from sentry_sdk.utils import event_from_exception

    return str(event_from_exception(error)[0])


@pytest.fixture(
    params=[
        pytest.param([by_traceback], id="traceback"),
        pytest.param([by_django, by_sentry], id="Django and Sentry", marks=pytest.mark.slow),
    ]
)
def leaks(request):
    """Return a function that lists, for each report with a secret, the text before that secret."""

    def find(error):
        reports = [report(error) for report in request.param]
        return [
            report.partition(secret)[0][-600:]
            for report in reports
            for secret in NEVER_SHOWN
            if secret in report
        ]

    find.report_count = len(request.param)
    return find


@pytest.fixture(autouse=True)
def _secrets_everywhere(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    http.write_secret("secret", SECRET)
    http.write_secret("client.key", http.role_key(SECRET, http.Role.CLIENT))
    http.write_secret("too-short", f"{SECRET}\nshort")
    http.write_secret("malformed", f"{SECRET}\n{SECRET}\0")
    http.write_secret("with-space", f"{SECRET} {SECRET}")
    monkeypatch.setenv("RAFTHTTP_SECRET_FILE", str(tmp_path / "secret"))
    monkeypatch.setenv("DATABASE_PASSWORD", SECRET)
    earlier_settings = settings._wrapped
    settings._wrapped = UserSettingsHolder(global_settings)
    settings.SECRET_KEY = SECRET
    yield
    settings._wrapped = earlier_settings


@pytest.fixture
def address():
    return f"127.0.0.1:{free_ports(1)[0]}"


def test_each_report_does_show_a_plain_variable(leaks):
    def search(lines):
        return lines[0].index("?")

    with pytest.raises(ValueError, match="not found") as raised:
        search((SECRET,))
    assert len(leaks(raised.value)) == leaks.report_count


def enqueue(**arguments):
    with Client(**{"timeout": SECONDS} | arguments) as client:
        client.enqueue("receipt")


def flask_cache(url):
    app = flask.Flask(__name__)
    app.secret_key = SECRET
    return flask_caching.Cache.factory(
        app, {"CACHE_REDIS_URL": url, "SECRET_KEY": SECRET}, [], {"password": SECRET}
    )


def load_key_as_certificate():
    trustme.CA().private_key_pem.write_to_path("key.pem")
    http.TLSFiles(cert="key.pem", key="key.pem", ca="key.pem")


WRONG_SETTINGS = {
    "Client": lambda: Client(WITH_LOGIN),
    "Client's key": lambda: enqueue(members=["127.0.0.1:1"], key_file="too-short"),
    "Client's first call": lambda: Client([REDIS]).enqueue("receipt"),
    "AsyncClient": lambda: AsyncClient(WITH_LOGIN),
    "KVClient": lambda: KVClient(REDIS, token=SECRET),
    "Administrator": lambda: http.Administrator([SECRET], http.dial_tcp(), path="?"),
    "Django's cache": lambda: Cache(REDIS, {"OPTIONS": {"PASSWORD": SECRET}}),
    "Django's tasks": lambda: Tasks("default", {"LOCATION": WITH_LOGIN}),
    "Celery's broker": lambda: Transport(kombu.Connection(ssl=True, password=SECRET)),
    "Celery's results": lambda: Backend(celery.Celery(set_as_current=False), url=WITH_LOGIN),
    "Channels": lambda: channels.Layer(hosts=[REDIS]),
    "Channels' keys": lambda: channels.Layer(symmetric_encryption_keys=[SECRET, ""]),
    "cachelib": lambda: cachelib.Cache(SECRET, secret_key_fallbacks=[SECRET], members=REDIS),
    "Flask-Caching": lambda: flask_cache("rafthttp://no-port"),
    "limits": lambda: limits.Storage(WITH_LOGIN, password=SECRET),
    "async limits": lambda: limits.AsyncStorage(WITH_LOGIN, password=SECRET),
    "Node": lambda: Node(members=[REDIS]),
    "Layer": lambda: http.Layer("/raft", REDIS, http.Handler(), http.dial_tcp()),
    "Identity": lambda: http.Identity("n1", [SECRET], trust=["nowhere"]),
    "new secrets": lambda: setattr(http.Identity("n1", [SECRET]), "secrets", [SECRET, "short"]),
    "read_secrets": lambda: http.read_secrets("malformed"),
    "write_secret": lambda: http.write_secret("secret", SECRET),
    "Tokens": lambda: http.Tokens({SECRET: "ann", "": "bob"}),
    "Tokens.read": lambda: http.Tokens.read("with-space"),
    "bearer_token": lambda: http.bearer_token(f"{SECRET}\n"),
    "token_headers": lambda: http.token_headers(f"{SECRET}\n"),
    "admin_app": lambda: admin_app(Node(), token=f"{SECRET}\n").build_middleware_stack(),
    "TLSFiles": load_key_as_certificate,
}


@pytest.mark.parametrize("name", WRONG_SETTINGS)
def test_a_wrong_setting_shows_no_secret(name, leaks):
    with pytest.raises((ConfigError, ValueError, ImproperlyConfigured, FileExistsError)) as raised:
        WRONG_SETTINGS[name]()
    assert not leaks(raised.value)


WRONG_VARIABLES = {
    "RAFTHTTP_MEMBERS": REDIS,
    "RAFTHTTP_SECRET_FILE": "malformed",
    "RAFTHTTP_TLS_CA": "missing",
}
STARTS = {
    "Node": lambda: Node().start(),
    "AsyncClient": lambda: enqueue_on_loop(None),
    "adapter": lambda: Cache("", {}).aset("key", "value"),
}


@pytest.mark.parametrize("variable", WRONG_VARIABLES)
@pytest.mark.parametrize("start", STARTS)
async def test_a_wrong_variable_shows_no_secret(start, variable, address, monkeypatch, leaks):
    monkeypatch.setattr("rafthttp.contrib.members.all_nodes", list)  # those of other tests
    if start != "Node":
        monkeypatch.setenv("RAFTHTTP_MEMBERS", address)
    monkeypatch.setenv(variable, WRONG_VARIABLES[variable])
    with pytest.raises(ConfigError) as raised:
        await STARTS[start]()
    assert not leaks(raised.value)


async def enqueue_on_loop(url):
    async with AsyncClient(url, headers=http.token_headers(SECRET)) as client:
        await client.enqueue("receipt")


def send_celery_task(url):
    with celery.Celery(broker=url, set_as_current=False) as app:
        app.conf.broker_transport_options = {"max_retries": 0}
        app.send_task("receipt", retry=False)


CALLS = {
    "Client": lambda url: enqueue(members=url, headers=http.token_headers(SECRET)),
    "Client with a key": lambda url: enqueue(members=url, key_file="client.key"),
    "AsyncClient": lambda url: asyncio.run(enqueue_on_loop(url)),
    "Django": lambda url: Cache(url, {}).set("key", "value"),
    "Celery": send_celery_task,
    "Channels": lambda url: asyncio.run(
        channels.Layer(url, symmetric_encryption_keys=[SECRET]).send("chat", {"type": "text"})
    ),
    "cachelib": lambda url: cachelib.Cache(SECRET, members=url).set("key", "value"),
    "Flask-Caching": lambda url: flask_cache(url).get("key"),
    "limits": lambda url: limits.Storage(url).incr("key", 60),
}


@pytest.fixture(params=["outage", "wrong secret"])
def failing_member(request, address):
    """Return a context in which `address` has no server, or a member with another secret."""
    if request.param == "outage":
        return nullcontext()
    handler = http.Handler(identity=http.Identity("n1", [http.new_secret()]))
    return http.Listener(handler, "127.0.0.1", int(address.partition(":")[2]))


@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=() if name == "Client" else pytest.mark.slow) for name in CALLS],
)
async def test_a_failed_call_shows_no_secret(name, failing_member, address, leaks):
    async with failing_member:
        with pytest.raises((RaftHttpError, kombu.exceptions.OperationalError)) as raised:
            await asyncio.to_thread(CALLS[name], f"rafthttp://{address}?timeout={SECONDS}")
    assert not isinstance(raised.value, ConfigError)
    assert not leaks(raised.value)


@pytest.mark.slow
async def test_a_failed_call_of_the_key_value_client_shows_no_secret(
    failing_member, address, leaks
):
    client = KVClient(f"http://me:{SECRET}@{address}", token=SECRET, timeout=SECONDS)
    async with failing_member, client:
        with pytest.raises(ServiceError) as raised:
            await client.get("key")
    assert not leaks(raised.value)
    assert repr(client.urls) == f"('http://me:{SECRET}@{address}',)"


async def test_a_failed_call_of_an_administrator_shows_no_secret(failing_member, address, leaks):
    async with failing_member, http.Administrator([SECRET], http.dial_tcp()) as administrator:
        with pytest.raises(RaftHttpError) as raised:
            await administrator.overview(address, SECONDS)
    assert not leaks(raised.value)


async def test_a_failed_dial_shows_no_secret(failing_member, address, leaks):
    layer = http.Layer(
        "/raft", "127.0.0.1:1", http.Handler(), http.dial_tcp(), headers=http.token_headers(SECRET)
    )
    async with failing_member:
        with pytest.raises(RaftHttpError) as raised:
            await layer.dial(address, SECONDS)
    await layer.close()
    assert not leaks(raised.value)


COMMANDS = {
    "status": f"--url http://me:{SECRET}@ADDRESS --token-file secret --timeout {SECONDS}",
    "snapshot": f"--url http://me:{SECRET}@ADDRESS --timeout {SECONDS}",
    "kv get": f"key --url http://me:{SECRET}@ADDRESS --token-file secret --timeout {SECONDS}",
    "secret": "secret --client",
    "serve": "--id n1 --listen ADDRESS --in-memory --token-file with-space",
    "member": f"--listen ADDRESS --members {REDIS}",
    "worker": REDIS,
}


@pytest.mark.slow
@pytest.mark.parametrize("name", COMMANDS)
def test_a_command_that_cannot_print_its_error_shows_no_secret(name, address, monkeypatch, leaks):
    with io.StringIO() as closed:
        monkeypatch.setattr("sys.stderr", closed)
    with pytest.raises(ValueError, match="closed file") as raised:
        cli.main(f"{name} {COMMANDS[name]}".replace("ADDRESS", address).split())
    assert isinstance(raised.value.__context__, RaftHttpError)
    assert not leaks(raised.value)


def make_scope(path):
    return {
        "type": "http",
        "http_version": "1.1",
        "method": "GET",
        "path": path,
        "query_string": b"",
        "headers": [(b"authorization", f"Bearer {SECRET}".encode())],
    }


async def disconnect(*_):
    raise BrokenPipeError


def mount(node):
    app = Starlette(routes=[Route("/status", Starlette())])
    node.mount(app)
    return app


ASGI_APPLICATIONS = {
    "Handler": lambda _: http.Handler(authorize=http.bearer_token(SECRET)),
    "Node.asgi": lambda node: node.asgi,
    "Node.mount": mount,
    "admin_app": lambda node: admin_app(node, token=SECRET),
}


@pytest.mark.parametrize("path", ["/raft", "/status"])
@pytest.mark.parametrize("name", ASGI_APPLICATIONS)
async def test_a_failed_asgi_request_shows_no_token(name, path, leaks):
    node = Node()
    app = ASGI_APPLICATIONS[name](node)
    async with node:
        with pytest.raises(BrokenPipeError) as raised:
            await app(make_scope(path), disconnect, disconnect)
    assert not leaks(raised.value)


@pytest.mark.parametrize("path", ["/raft", "/page"])
def test_a_failed_wsgi_request_shows_no_token(path, leaks):
    def fail(*arguments):
        del arguments
        raise BrokenPipeError

    app = WsgiFront(fail, "/raft", passer=Mock())
    with pytest.raises(BrokenPipeError) as raised:
        app({"PATH_INFO": path, "HTTP_AUTHORIZATION": SECRET, "wsgi.input": io.BytesIO()}, fail)
    assert not leaks(raised.value)


LOGIN = f"http://me:{SECRET}@127.0.0.1:1"
ADMINISTRATORS_CALLS = {
    **dict.fromkeys(["leave", "overview", "snapshot", "hold_release", "activate_release"], ()),
    **dict.fromkeys(["pause_release", "resume_release"], ()),
    **dict.fromkeys(["transfer", "remove", "repair"], ("n2",)),
    "backup": (io.BytesIO(),),
}


@pytest.mark.parametrize("name", ADMINISTRATORS_CALLS)
async def test_an_administrator_shows_no_login_in_place_of_an_address(name, leaks):
    async with http.Administrator([SECRET], http.dial_tcp()) as administrator:
        with pytest.raises(ValueError, match="address") as raised:
            await getattr(administrator, name)(LOGIN, *ADMINISTRATORS_CALLS[name], SECONDS)
    assert not leaks(raised.value)


CALLS_WITH_LOGIN = {
    "dial": lambda layer: layer.dial(LOGIN, SECONDS),
    "dial without time": lambda layer: layer.dial(LOGIN, 0),
    "dial_calls": lambda layer: layer.dial_calls(LOGIN, SECONDS),
    "introduce": lambda layer: layer.introduce(LOGIN, SECONDS),
    "forward": lambda layer: layer.forward(LOGIN, "op", b"", SECONDS),
    "join": lambda layer: layer.join("n1", LOGIN, SECONDS),
    "leave": lambda layer: layer.leave("n1", LOGIN, SECONDS),
    "readmit": lambda layer: layer.readmit("n1", LOGIN, SECONDS),
    "dial_tcp": lambda _: http.dial_tcp()(LOGIN, SECONDS),
    "change_membership": lambda _: http.change_membership(
        http.ChangeKind.JOIN, "/raft", http.dial_tcp(), "n1", LOGIN, LOGIN, SECONDS
    ),
}


@pytest.mark.parametrize("name", CALLS_WITH_LOGIN)
async def test_a_layer_shows_no_login_in_place_of_an_address(name, leaks):
    handler = http.Handler(identity=http.Identity("n1", [SECRET]))
    layer = http.Layer("/raft", "127.0.0.1:1", handler, http.dial_tcp())
    with pytest.raises(RaftHttpError) as raised:
        await CALLS_WITH_LOGIN[name](layer)
    await layer.close()
    assert not leaks(raised.value)


RAFT_CALLS_WITH_LOGIN = {
    "add_voter": lambda raft: raft.add_voter("n2", LOGIN),
    "add_staging": lambda raft: raft.add_staging("n2", LOGIN),
    "add_nonvoter": lambda raft: raft.add_nonvoter("n2", LOGIN, prev_index=99),
    "identify": lambda raft: raft.identify(Server("n2", LOGIN), timeout=SECONDS),
    "transfer": lambda raft: raft.leadership_transfer_to_server(raft.id, LOGIN),
    "bootstrap": lambda raft: raft.bootstrap_cluster(Configuration((Server(raft.id, LOGIN),))),
}


@pytest.mark.parametrize("name", RAFT_CALLS_WITH_LOGIN)
async def test_a_raft_server_shows_no_login_in_place_of_an_address(name, leaks):
    async with Node() as node:
        await node.read_index()
        with pytest.raises(RaftHttpError, match=r"\.\.\.@127.0.0.1:1|not 99|already") as raised:
            await RAFT_CALLS_WITH_LOGIN[name](node.raft)
    assert not leaks(raised.value)


@pytest.mark.parametrize("file", ["too-short", "malformed"])
async def test_a_node_that_cannot_start_shows_no_secret(file, address, leaks):
    with pytest.raises(ConfigError, match=file) as raised:
        async with Node(address=address, secret_file=file):
            pass
    assert not leaks(raised.value)


@pytest.mark.slow
async def test_members_that_start_with_different_secrets_show_neither(
    leaks, caplog, tmp_path, monkeypatch
):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    caplog.set_level(logging.DEBUG, "rafthttp")
    http.write_secret("other", OTHER_SECRET)
    ports = free_ports(2)
    members = [f"127.0.0.1:{port}" for port in ports]
    nodes = []
    async with AsyncExitStack() as stack:
        for port, member, file in zip(ports, members, ["secret", "other"], strict=True):
            node = Node(
                address=member,
                members=members,
                secret_file=file,
                data_dir=tmp_path / f"data-{port}",
                call_timeout=SECONDS,
            )
            nodes.append(await stack.enter_async_context(node))
            await stack.enter_async_context(http.Listener(node.handler, "127.0.0.1", port))
        await until(lambda: all("secret" in (node.join_error or "") for node in nodes))
        texts = [node.join_error for node in nodes]
        with pytest.raises(RaftHttpError) as raised:
            await nodes[0].read()
    assert "secret" in " ".join(caplog.messages)
    texts += [caplog.text, *(repr(record.args) for record in caplog.records)]
    assert not [text for text in texts for secret in NEVER_SHOWN if secret in text]
    logged = [record.exc_info[1] for record in caplog.records if record.exc_info]
    assert not [leak for error in [raised.value, *logged] for leak in leaks(error)]


def test_a_stream_whose_receiver_fails_shows_no_token(leaks):
    stream = TransportStream()
    stream.start_handshake(Mock(data_received=ord))
    with pytest.raises(TypeError) as raised:
        stream.data_received(SECRET.encode())
    assert not leaks(raised.value)


def test_malformed_headers_show_no_token(leaks):
    with pytest.raises(AttributeError) as raised:
        http.Headers([("Authorization", SECRET), ("Host", None)])
    assert not leaks(raised.value)


async def test_a_websocket_that_cannot_be_passed_shows_no_token(leaks):
    passer = AsgiPasser(Mock(body_size_bytes_max=1))
    connection = Mock(is_closing=lambda: False, detach=Mock(side_effect=BrokenPipeError))
    with pytest.raises(BrokenPipeError) as raised:
        await passer._pass_websocket(connection, "/raft", make_scope("/raft"))
    assert not leaks(raised.value)


async def test_the_key_value_server_shows_no_token(leaks, monkeypatch):
    monkeypatch.setattr("rafthttp.kv.keys.read_state", disconnect)
    node = Node(KeyValues)
    app = create_app(node, token=SECRET)
    async with node:
        with pytest.raises(BrokenPipeError) as raised:
            await app(make_scope("/kv/key"), disconnect, disconnect)
        assert not leaks(raised.value)
        with pytest.raises(BrokenPipeError) as raised:
            await app.state.answer_small(make_scope("/kv/key"), b"")
        assert not leaks(raised.value)


async def test_a_failed_upload_shows_no_token(leaks):
    node = Node(KeyValues)
    app = create_app(node, token=SECRET)
    async with node:
        with pytest.raises(BrokenPipeError) as raised:
            await app(make_scope("/kv/key") | {"method": "PUT"}, disconnect, disconnect)
    assert not leaks(raised.value)


async def test_outer_middleware_can_encode_the_headers_of_an_answered_request():
    scope = make_scope("/status")
    async with Node() as node:
        await admin_app(node, token=SECRET)(scope, disconnect, AsyncMock())
    assert msgspec.json.encode(scope["headers"]) == msgspec.json.encode(make_scope("")["headers"])
