"""What a member does and logs when the cluster refuses a run, or cannot record its end."""

import logging
from contextlib import asynccontextmanager

import pytest

from harness.servers.typed_nodes import Empty
from harness.waiting import until
from rafthttp import Node, TimedOutError
from rafthttp.features.cluster_state import ClusterState
from rafthttp.features.jobs import runner
from rafthttp.features.jobs.state import Permit
from rafthttp.state.builtin_client import ClusterClient


def warnings(caplog):
    found = (one for one in caplog.records if one.name == "rafthttp.jobs")
    return [one.getMessage() for one in found if one.levelno >= logging.WARNING]


@pytest.fixture
def running(monkeypatch):
    """Runs a job once on a node, whose first calls of one command get the given answers."""
    monkeypatch.setattr(runner, "PAUSE_SECONDS", 0.001)
    call_within = ClusterClient.call_within

    @asynccontextmanager
    async def running(command, *answers, retry=True):
        left, calls = list(answers), []

        async def answer(self, seconds, function, *args, **kwargs):
            if function is not command or not left:
                return await call_within(self, seconds, function, *args, **kwargs)
            if isinstance(given := left.pop(0), Exception):
                raise given
            return given

        monkeypatch.setattr(ClusterClient, "call_within", answer)
        node = Node(Empty)

        @node.job(once=True, retry=retry)
        async def report(lock):
            calls.append(len(left))

        async with node:
            await until(lambda: calls and not left)
            yield calls

    return running


async def test_a_job_waits_while_its_clock_is_ahead_and_says_so(running, caplog):
    async with running(ClusterState.begin_attempt, Permit("clock")) as calls:
        assert calls == [0]
    (line,) = warnings(caplog)
    assert "report cannot begin on this member: the clock of this host is over 60 s ahead" in line


async def test_a_job_that_cannot_begin_keeps_trying_and_warns_once(running, caplog):
    errors = [TimedOutError("no answer") for _ in range(3)]
    async with running(ClusterState.begin_attempt, *errors) as calls:
        assert calls == [0]
    (line,) = warnings(caplog)
    assert line == "the job report cannot begin on this member, which keeps trying: no answer"


@pytest.mark.parametrize(
    ("retry", "effect"),
    [(True, "The run may begin again"), (False, "It may be shown as interrupted")],
)
async def test_an_end_that_is_not_recorded_is_logged_with_its_effect(
    running, retry, effect, caplog
):
    async with running(ClusterState.end_attempt, TimedOutError("no answer"), retry=retry):
        await until(lambda: warnings(caplog))
    assert warnings(caplog) == [
        f"the job report has ended, but that may not be recorded: no answer. {effect}"
    ]
