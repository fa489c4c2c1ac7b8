"""A forked child has neither the lock `starting` nor the connections of its parent."""

import sys

import pytest

from harness.processes.program import Program
from harness.waiting import TIMEOUT_SECONDS

PROGRAM = """
import os, socket, sys
from pathlib import Path
from rafthttp.interpreter.forks import keep_from_children
from rafthttp.host.place.starting import Starting

path = Path(sys.argv[1])
starting = Starting.lock(path)
lifeline, member = socket.socketpair()
keep_from_children(lifeline)
parent, child = socket.socketpair()
if os.fork() == 0:
    parent.close()
    child.send(b"!")
    child.recv(1)
    os._exit(0)
parent.recv(1)
print(Starting.lock(path) is None)
starting.close()
lifeline.close()
member.setblocking(False)
print(Starting.lock(path) is None, member.recv(1))
"""


def test_a_child_that_lives_on_hides_no_end(tmp_path):
    command = [sys.executable, "-c", PROGRAM, str(tmp_path / "starting")]
    output = Program.check_output(command, text=True, timeout=TIMEOUT_SECONDS)
    assert output == "True\nFalse b''\n"


ODD_FILES = """
import itertools, os, socket, sys
from rafthttp.interpreter.forks import keep_from_children

class Unfindable:
    hashes = itertools.count()
    def __hash__(self): return next(self.hashes)
    def fileno(self): return -1

class Broken:
    def fileno(self): raise AttributeError

errors = []
sys.unraisablehook = lambda report: errors.append(report.exc_type.__name__)
kind = {"unfindable": Unfindable, "broken": Broken}[sys.argv[1]]
lifeline, member = socket.socketpair()
kept = [keep_from_children(one) for one in (kind(), lifeline, kind())]
if os.fork() == 0:
    try:
        lifeline.send(b"child")
    except OSError:
        print("disconnected", *errors, flush=True)
    os._exit(0)
os.wait()
"""


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "reported"), [("unfindable", []), ("broken", ["AttributeError"])])
def test_one_odd_entry_leaves_a_child_no_other_connection(kind, reported):
    command = [sys.executable, "-c", ODD_FILES, kind]
    output = Program.check_output(command, text=True, timeout=TIMEOUT_SECONDS)
    assert output.split() == ["disconnected", *reported]


PORTS = """
import asyncio, importlib, os, socket, sys
from rafthttp import Node
from rafthttp.http import Listener
from rafthttp.raft import TCPStreamLayer

def list_tcp_sockets():
    found = []
    for descriptor in range(3, 100):
        try:
            opened = socket.socket(fileno=descriptor)
        except OSError:
            continue
        if opened.family == socket.AF_INET:
            found.append(descriptor)
        opened.detach()
    return found

async def main():
    async with Node() as node, Listener(node.handler, "127.0.0.1", 0):
        layer = await TCPStreamLayer.listen("127.0.0.1")
        streams = [await layer.dial(layer.address, 60), await layer.accept()]
        ended = [await layer.dial(layer.address, 60), await layer.accept()]
        for stream in ended:
            stream.abort()
        while len(list_tcp_sockets()) > 4:
            await asyncio.sleep(0)
        own = socket.create_server(("127.0.0.1", 0))  # reuses the descriptor of an ended stream
        if os.fork() == 0:
            print(list_tcp_sockets() == [own.fileno()], flush=True)
            os._exit(0)
        os.wait()
        print(len(list_tcp_sockets()))
        for stream in streams:
            stream.abort()
        await layer.close()

with asyncio.Runner(loop_factory=importlib.import_module(sys.argv[1]).new_event_loop) as runner:
    runner.run(main())
"""


@pytest.mark.wide
@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_a_child_keeps_only_the_programs_own_socket(loop):
    command = [sys.executable, "-c", PORTS, loop]
    output = Program.check_output(command, text=True, timeout=TIMEOUT_SECONDS)
    assert output == "True\n5\n"  # the parent has three ports, and both ends of a stream


DAEMON = """
import asyncio, os
from rafthttp.raft import TCPStreamLayer

loop = asyncio.new_event_loop()
layer = loop.run_until_complete(TCPStreamLayer.listen("127.0.0.1"))
if os.fork() == 0:
    dialled = loop.run_until_complete(layer.dial(layer.address, 5))
    loop.run_until_complete(asyncio.wait_for(layer.accept(), 5))
    print("accepted", flush=True)
else:
    os.wait()
os._exit(0)
"""


@pytest.mark.slow
def test_a_daemon_serves_the_port_that_it_opened_before_its_fork():
    command = [sys.executable, "-c", DAEMON]
    assert Program.check_output(command, text=True, timeout=TIMEOUT_SECONDS) == "accepted\n"


HANDSHAKE = """
import asyncio, os, socket, ssl
from rafthttp.raft.transport.connector import Connector

async def main():
    server = socket.create_server(("127.0.0.1", 0))
    server.setblocking(False)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    dial = Connector().connect(asyncio.Protocol, *server.getsockname(), ssl=context)
    dialling = asyncio.create_task(dial)
    accepted, _ = await asyncio.get_running_loop().sock_accept(server)
    if os.fork() == 0:
        accepted.settimeout(30)
        while accepted.recv(65536):
            pass
        print("the parent's end has closed its connection", flush=True)
    os._exit(0)

asyncio.run(main())
"""


@pytest.mark.slow
def test_a_child_keeps_no_connection_that_is_being_opened():
    command = [sys.executable, "-c", HANDSHAKE]
    output = Program.check_output(command, text=True, timeout=TIMEOUT_SECONDS)
    assert output == "the parent's end has closed its connection\n"
