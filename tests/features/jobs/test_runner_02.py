"""The moment at which jobs change from the protocol of release 0.2 to today's."""

import asyncio

import pytest

from harness.servers.typed_nodes import Empty
from harness.waiting import until
from rafthttp import Node
from rafthttp.features.jobs import jobs, runner
from rafthttp.features.jobs.state import Runs
from rafthttp.state.builtin_client import ClusterClient


async def send_mail() -> None:
    pass


@pytest.mark.parametrize("has_task", [False, True])
@pytest.mark.parametrize(
    ("fails_first", "expected"),
    [
        (False, [Runs.begin, Runs.end]),
        (True, [Runs.begin, Runs.begin_attempt, Runs.end_attempt]),  # 0.2 records no failure
    ],
)
async def test_an_attempt_ends_by_the_protocol_that_began_it(
    has_task, fails_first, expected, monkeypatch
):
    sent = []
    has_begun = asyncio.Event()
    is_declared = asyncio.Event()
    call_within = ClusterClient.call_within
    declare = jobs._declare

    async def call_during_upgrade(self, seconds, function, *args, **kwargs):
        result = await call_within(self, seconds, function, *args, **kwargs)
        if function in (Runs.begin, Runs.end, Runs.begin_attempt, Runs.end_attempt):
            sent.append(function)
        return has_begun.is_set() if function is Runs.has_attempts else result

    async def declare_during_attempt(*args):
        await has_begun.wait()
        times = await declare(*args)
        is_declared.set()
        return times

    monkeypatch.setattr(ClusterClient, "call_within", call_during_upgrade)
    monkeypatch.setattr(jobs, "_declare", declare_during_attempt)
    monkeypatch.setattr(runner, "PAUSE_SECONDS", 0.001)
    node = Node(Empty)
    if has_task:
        node.task(send_mail)

    @node.job(once=True)
    async def report(lock):
        is_first = not has_begun.is_set()
        has_begun.set()
        await is_declared.wait()
        if is_first and fails_first:
            raise ValueError("the first attempt fails")

    async with node:
        await until(lambda: Runs.end in sent or Runs.end_attempt in sent)
    assert sent == expected
