"""Threads of the application leave some memory, but a first thread needs hardly any."""

import asyncio
import mmap
import sys
import threading
import time

import pytest

from harness.waiting import TIMEOUT_SECONDS, until
from rafthttp.support import thread_call
from rafthttp.support.thread_call import ThreadCall, seconds_without_threads


def run(function):
    return ThreadCall(function, lambda: None, pytest.fail).run("a test's call", takes_turns=True)


def refuse(*_, **__):
    raise MemoryError


@pytest.fixture(autouse=True)
def no_other_calls(monkeypatch):
    monkeypatch.setattr(thread_call, "_running", set())
    monkeypatch.setattr(thread_call, "_refusal_times", [])


async def test_with_little_memory_only_one_thread_runs_at_a_time(monkeypatch):
    monkeypatch.setattr(thread_call, "_RESERVE_BYTES", sys.maxsize)
    began, may_end = threading.Event(), threading.Event()
    first = asyncio.create_task(run(lambda: began.set() or may_end.wait(TIMEOUT_SECONDS)))
    await until(began.is_set, "the first thread runs")
    for _ in range(2):
        with pytest.raises(RuntimeError, match="too little memory"):
            await run(int)
    assert seconds_without_threads() == 0
    may_end.set()
    assert await first
    assert await run(int) == 0


async def test_the_time_without_any_thread_counts_until_one_starts(monkeypatch):
    thread_call._refusal_times.append(time.monotonic() - 100)
    assert seconds_without_threads() == 0
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", refuse)
        with pytest.raises(RuntimeError, match="too little memory"):
            await run(int)
    assert seconds_without_threads() >= 100
    await run(int)
    assert seconds_without_threads() == 0


@pytest.mark.parametrize("takes_turns", [False, True])
async def test_without_any_memory_no_start_is_tried_because_it_could_block(
    monkeypatch, takes_turns
):
    call = ThreadCall(int, lambda: None, pytest.fail)
    with monkeypatch.context() as patch:
        patch.setattr(mmap, "mmap", refuse)
        with pytest.raises(RuntimeError, match="too little memory"):
            await call.run("a test's call", takes_turns=takes_turns)
    assert bool(thread_call._refusal_times) == takes_turns
