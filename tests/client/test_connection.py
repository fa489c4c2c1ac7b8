"""One call on a connection whose other end the test holds: its outcome, and who gets its answer."""

import asyncio
import os
import signal
import socket
import sys
import threading
import traceback
from contextlib import closing

import pytest

from rafthttp.client.connection import BODY_SIZE_BYTES_MAX, CallConnection
from rafthttp.client.pool import Pool
from rafthttp.http.outgoing.attempt_limit import AttemptLimit
from rafthttp.http.streams.call_frames import HEAD, NOT_DONE, frame
from rafthttp.http.streams.framing import Framing
from rafthttp.raft.errors import ForwardError, Outcome
from rafthttp.raft.transport.socket_stream import acknowledged_bytes
from rafthttp.support.supervisor import BackgroundTasks


@pytest.fixture
def ends():
    ours, theirs = socket.socketpair()
    with theirs, closing(CallConnection(ours.detach())) as connection:
        yield connection, theirs


@pytest.mark.parametrize("is_on_loop", [False, True])
@pytest.mark.parametrize(
    ("size", "act", "text", "outcome"),
    [
        (1, lambda end: end.close(), "closed", Outcome.DEFINITE),
        (1, lambda end: end.shutdown(socket.SHUT_WR), "closed", Outcome.UNKNOWN),
        (1, lambda end: None, "no answer", Outcome.UNKNOWN),
        (1, lambda end: end.send(frame(200, b"answer")[:-1]), "no answer", Outcome.UNKNOWN),
        (8 << 20, lambda end: None, "no answer", Outcome.DEFINITE),
        (
            1,
            lambda end: end.send(HEAD.pack(200, BODY_SIZE_BYTES_MAX + 1)),
            "limit",
            Outcome.UNKNOWN,
        ),
    ],
)
async def test_a_failure_is_definite_until_the_whole_call_has_left(
    ends, is_on_loop, size, act, text, outcome
):
    connection, theirs = ends
    act(theirs)

    async def call():
        if is_on_loop:
            return await connection.call_on_loop(bytes(size), 0.01)
        return connection.call(bytes(size), 0.01)

    with pytest.raises(ForwardError, match=text) as caught:
        await call()
    assert caught.value.outcome is outcome
    assert not connection.is_quiet()


@pytest.mark.parametrize("error", [KeyboardInterrupt, TimeoutError, ConnectionError, Exception])
async def test_the_exception_of_a_signal_reaches_the_caller_and_ends_the_connection(ends, error):
    (connection, theirs), tasks = ends, BackgroundTasks("test")
    pool = Pool(tasks)
    pool.add(connection)

    def handle(*_):
        raise error("of the signal")

    def interrupt():
        theirs.recv(100)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

    before = signal.signal(signal.SIGUSR1, handle)
    thread = threading.Thread(target=interrupt)
    try:
        with pytest.raises(error, match="of the signal"):  # noqa: PT012 - the signal may come early
            thread.start()
            # Python handles a signal that comes just before a `poll` only when that ends.
            pool.call(connection, b"call", 5)
    finally:
        thread.join()
        signal.signal(signal.SIGUSR1, before)
        await tasks.close()
    assert (pool.take(), len(pool), theirs.recv(100)) == (None, 0, b"")


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports acknowledged bytes")
def test_the_timeout_of_a_signal_is_not_lost_while_sent_bytes_are_counted():
    class Interrupted(socket.socket):
        def getsockopt(self, *_):
            raise TimeoutError("of the signal")

    with Interrupted() as sock, pytest.raises(TimeoutError, match="of the signal"):
        acknowledged_bytes(sock)


async def test_a_cancelled_call_leaves_neither_a_reader_nor_a_usable_connection(ends):
    connection, _ = ends
    calling = asyncio.create_task(connection.call_on_loop(b"call", 60))
    await asyncio.sleep(0)
    calling.cancel()
    await asyncio.wait([calling])
    assert not connection.is_quiet()
    assert not asyncio.get_running_loop().remove_reader(connection.fileno())


def test_an_answer_with_a_farewell_behind_it_counts_but_is_the_last(ends):
    connection, theirs = ends
    theirs.send(frame(200, b"answer") + frame(NOT_DONE))
    assert connection.call(b"call", 60) == (200, b"answer")
    assert not connection.is_quiet()


def test_an_idle_websocket_answers_pings_and_ends_with_a_close_frame():
    ours, theirs = socket.socketpair()
    server = Framing(is_client=False)
    with (
        theirs,
        closing(CallConnection(ours.detach(), None, Framing(is_client=True))) as connection,
    ):
        theirs.send(server.ping())
        assert connection.is_quiet()
        assert theirs.recv(100)[0] == 0x8A  # a pong
        theirs.send(server.ping() + server.send(frame(200, b"answer")))
        assert connection.call(b"call", 60) == (200, b"answer")
        assert connection.is_quiet()
        assert server.receive(theirs.recv(100))[0] == b"call"
        theirs.send(server.close())
        assert not connection.is_quiet()


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_child_cannot_use_the_connection(ends, monkeypatch):
    connection, theirs = ends
    theirs.send(frame(200, b"answer"))
    # pytest would keep an error of a hook of the fork to itself, in the child.
    monkeypatch.setattr(sys, "unraisablehook", sys.__unraisablehook__)
    if not (child := os.fork()):
        try:
            print("the child has got", connection.call(b"child", 1), flush=True)
        except ForwardError:
            os._exit(0)
        except BaseException:  # noqa: BLE001 - shown on a failure
            print(traceback.format_exc(), flush=True)
        finally:
            os._exit(1)
    assert os.waitpid(child, 0)[1] == 0
    assert connection.call(b"parent", 60) == (200, b"answer")
    assert theirs.recv(100) == b"parent"


@pytest.mark.parametrize("is_on_loop", [False, True])
async def test_an_answer_that_keeps_arriving_outlasts_its_attempt(ends, is_on_loop):
    connection, theirs = ends
    answer = frame(200, bytes(7990))
    now = 0

    class PacedLimit(AttemptLimit):
        def seconds_to_wait(self):
            """Let 1,000 bytes arrive in the next second."""
            nonlocal now
            seconds = super().seconds_to_wait()
            now += 1
            theirs.send(answer[1000 * now :][:1000])
            return seconds

    theirs.send(answer[:1000])
    arguments = (b"call", 2, PacedLimit(10, lambda: now))
    got = await connection.call_on_loop(*arguments) if is_on_loop else connection.call(*arguments)
    assert (got, now) == ((200, bytes(7990)), 7)
