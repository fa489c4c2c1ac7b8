"""Connections and clients of each kind come and go, and leave no memory, thread or descriptor.

With `-s`, the tests print the bytes that stay of each cycle.
"""

import asyncio
import ctypes
import gc
import platform
import ssl
import sys
import threading
from contextlib import suppress
from contextvars import ContextVar, copy_context

import psutil
import pytest
import trustme

from harness.hosts.servers import TODAY
from harness.processes.program import Program
from harness.servers.ports import free_ports
from harness.waiting import wait_until
from rafthttp import AsyncClient, Client, RaftError
from rafthttp.client.features.cache import reader_of
from rafthttp.client.features.queues import ClientConsumer
from rafthttp.http import TLSFiles
from rafthttp.http.outgoing.connection import ClientConnection, HandshakeReceiver
from rafthttp.http.outgoing.dial import dial_tcp, dial_tls
from rafthttp.http.streams.handshake import ClientHandshake
from rafthttp.http.streams.websocket_frames import WebSocketHandshake
from rafthttp.raft.errors import HandshakeError

pytestmark = [
    pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="glibc counts the memory in use"),
]

CYCLES = 20
LEFT_BYTES_MAX = 4000
"""Of each cycle. Caches may still grow a little. A lost TLS session has about 6,500 bytes."""
BLOCK_BYTES = 64
"""About the size of a small object, which Python does not take from `malloc`."""

REQUEST = ContextVar("request")


class MallocInfo(ctypes.Structure):
    _fields_ = (("counts", ctypes.c_size_t * 10),)


MALLINFO = ctypes.CFUNCTYPE(MallocInfo)


def count_used_bytes():
    gc.collect()
    counts = MALLINFO(("mallinfo2", ctypes.CDLL(None)))().counts
    mapped_bytes, heap_bytes = counts[4], counts[7]
    return mapped_bytes + heap_bytes + BLOCK_BYTES * sys.getallocatedblocks()


def check_cycles(cycle):
    """Run a function many times, and check that this process ends up as it was."""
    threads, descriptors = threading.active_count(), psutil.Process().num_fds()

    def has_settled():
        gc.collect()
        return threading.active_count() <= threads and psutil.Process().num_fds() <= descriptors

    def run(count):
        for _ in range(count):
            copy_context().run(cycle)
        wait_until(has_settled, "the end of all new threads and descriptors")
        return count_used_bytes()

    before = run(CYCLES // 4)  # imports, and fills caches
    left_bytes = (run(CYCLES) - before) // CYCLES
    print(f"{left_bytes} bytes a cycle")
    assert left_bytes < LEFT_BYTES_MAX


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    """The files for TLS, as arguments of `TLSFiles`."""
    directory = tmp_path_factory.mktemp("tls")
    paths = {name: directory / f"{name}.pem" for name in ("ca", "cert", "key")}
    authority = trustme.CA()
    certificate = authority.issue_cert("127.0.0.1")
    authority.cert_pem.write_to_path(paths["ca"])
    certificate.cert_chain_pems[0].write_to_path(paths["cert"])
    certificate.private_key_pem.write_to_path(paths["key"])
    paths["key"].chmod(0o600)
    return paths


@pytest.fixture(scope="module", params=["plain", "TLS"])
def member(request, tmp_path_factory, files):
    """Yield a function that creates a client of a member, and that member's process."""
    directory = tmp_path_factory.mktemp("member")
    address = f"127.0.0.1:{free_ports(1)[0]}"
    secret = directory / "secret"
    secret.write_text("a long secret for this member and its clients")
    secret.chmod(0o600)
    settings = {"RAFTHTTP_SECRET_FILE": str(secret)}
    tls = None
    if request.param == "TLS":
        tls = TLSFiles(**files)
        settings |= {f"RAFTHTTP_TLS_{name.upper()}": str(path) for name, path in files.items()}
    command = TODAY.command("rafthttp", "member", "--listen", address)

    def connect(kind=Client, *, is_local=False):
        return kind(f"rafthttp://{address}" if is_local else [address], tls=tls, timeout=60)

    def is_ready():
        with suppress(RaftError), connect() as client:
            client.cache.set("key", 1)
            return True
        return False

    with (
        Program(command, cwd=directory, env=TODAY.environment(directory) | settings) as program,
        pytest.MonkeyPatch.context() as patch,
    ):
        patch.setenv("RAFTHTTP_SECRET_FILE", str(secret))
        wait_until(is_ready, "the member")
        yield connect, psutil.Process(program.pid).children()[0]
        program.shut_down()


def close_after_writes(connect):
    with connect() as client:
        for _ in range(5):  # the later ones take a call stream
            client.cache.set("key", 1)


def drop_after_a_lock(connect):
    with connect().lock("invoices"):
        pass


def drop_after_an_async_lock(connect):
    async def use():
        async with connect(AsyncClient).lock("invoices"):
            pass

    asyncio.run(use())


def drop_with_the_context_of_a_request(connect):
    REQUEST.set(connect())
    REQUEST.get().cache.set("key", 1)


def drop_after_local_reads(connect):
    client = connect(is_local=True)
    with client.lock("invoices"):
        for _ in range(5):
            assert client.cache.get("key") == 1
    assert reader_of(client.internals.get_background) is not None


def drop_after_a_subscription(connect):
    client = connect()
    REQUEST.set(client)
    with client.subscribe("news") as subscription:
        client.publish("news", 1)
        assert next(subscription) == 1


def drop_after_a_consumer(connect):
    REQUEST.set(connect())
    consumer = ClientConsumer(REQUEST.get(), lambda _: None)
    consumer.flush()
    consumer.close()


def drop_after_an_error(connect):
    client = connect()
    client.cache.set("text", "no number")
    with pytest.raises(TypeError):
        client.cache.incr("text")


@pytest.mark.parametrize(
    "use",
    [
        close_after_writes,
        drop_after_a_lock,
        drop_after_an_async_lock,
        drop_with_the_context_of_a_request,
        drop_after_local_reads,
        drop_after_a_subscription,
        drop_after_a_consumer,
        drop_after_an_error,
    ],
)
def test_clients_leave_nothing_behind(member, use):
    connect, process = member
    descriptors = process.num_fds()
    check_cycles(lambda: use(connect))
    wait_until(lambda: process.num_fds() < descriptors + CYCLES // 2, "the member's descriptors")


@pytest.mark.parametrize("has_tls", [False, True])
@pytest.mark.parametrize("kind", ["answered", "request", ClientHandshake, WebSocketHandshake])
def test_connections_that_the_server_ends_leave_nothing_behind(files, has_tls, kind):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files["cert"], files["key"])
    dial = dial_tls(TLSFiles(**files)) if has_tls else dial_tcp()

    async def serve(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        if kind == "answered":
            writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")
        writer.transport.abort()

    async def connect():
        tls = context if has_tls else None
        async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=tls) as server:
            stream = await dial(f"127.0.0.1:{server.sockets[0].getsockname()[1]}", 60)
            if isinstance(kind, str):
                send = ClientConnection(stream).send
                ending = send("GET", "/", [("Host", "a")], b"", response_size_bytes_max=1)
            else:
                handshake = kind("/", [("Host", "a")])
                receiver = HandshakeReceiver(handshake, stream.ssl_object)
                stream.start_handshake(receiver)
                stream.write(handshake.request())
                ending = receiver.established
            if kind == "answered":
                assert (await ending).status == 204
            else:
                with pytest.raises((ConnectionError, HandshakeError)):
                    await ending
            stream.abort()

    check_cycles(lambda: asyncio.run(connect()))
