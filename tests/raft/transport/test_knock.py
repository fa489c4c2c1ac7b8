"""A knock tells a host that answers nothing from one whose process is busy or gone."""

import asyncio
import errno
import socket
import time

import pytest

from rafthttp.raft.transport import knock
from rafthttp.raft.transport.knock import host_answers


async def test_a_port_answers_although_its_process_accepts_nothing():
    with socket.create_server(("127.0.0.1", 0)) as listening:
        assert await host_answers(*listening.getsockname(), 60)


async def test_a_refusal_is_an_answer():
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        assert await host_answers(*bound.getsockname(), 60)


async def test_a_pause_of_this_process_does_not_use_up_the_knock():
    loop = asyncio.get_running_loop()

    def pause():
        nonlocal next_pause
        time.sleep(0.01)
        next_pause = loop.call_soon(pause)

    next_pause = loop.call_soon(pause)
    with socket.create_server(("127.0.0.1", 0)) as listening:
        has_answered = await host_answers(*listening.getsockname(), 0.001)
    next_pause.cancel()
    assert has_answered


@pytest.mark.parametrize(("lost_count", "has_answered"), [(4, True), (5, False)])
async def test_only_five_lost_packets_are_no_answer(monkeypatch, lost_count, has_answered):
    attempts = []

    async def connect(*_):
        attempts.append(asyncio.current_task())
        if len(attempts) <= lost_count:
            await asyncio.Future()
        raise ConnectionRefusedError(errno.ECONNREFUSED, "refused")

    monkeypatch.setattr(knock, "open_connection", connect)
    assert await host_answers("127.0.0.1", 1, 0.01) == has_answered
    await asyncio.wait(attempts)


@pytest.mark.parametrize(
    ("code", "has_answered"), [(errno.EHOSTUNREACH, False), (errno.EMFILE, True)]
)
async def test_only_an_error_of_the_network_counts_against_the_host(
    monkeypatch, code, has_answered
):
    async def connect(*_):
        raise OSError(code, "failed")

    monkeypatch.setattr(knock, "open_connection", connect)
    assert await host_answers("127.0.0.1", 1, 0.01) == has_answered
