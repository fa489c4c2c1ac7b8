"""The variables that keep a process from taking tasks, and that give tasks time at a stop."""

import asyncio

import pytest

from harness.waiting import until
from rafthttp import ConfigError, Node
from rafthttp.features.jobs.task_settings import RUN_TASKS, STOP_TIMEOUT, TaskSettings


@pytest.mark.parametrize(
    ("switch", "timeout", "expected", "extra"),
    [
        ("", " ", TaskSettings(True, 1.2), 0),
        ("Yes", "'1m30s'", TaskSettings(True, 90), 90 - 1.2),
        ("1", "0", TaskSettings(True, 0), 0),
        ('"false"', "30", TaskSettings(False, 30), 0),
    ],
)
def test_only_a_process_with_tasks_gets_more_time(monkeypatch, switch, timeout, expected, extra):
    monkeypatch.setenv(RUN_TASKS, switch)
    monkeypatch.setenv(STOP_TIMEOUT, timeout)
    settings = TaskSettings.from_environment()
    assert (settings, settings.extra_stop_seconds) == (expected, extra)


@pytest.mark.parametrize(
    ("name", "text"),
    [(RUN_TASKS, "4"), (STOP_TIMEOUT, "inf"), (STOP_TIMEOUT, "nan"), (STOP_TIMEOUT, "-1")],
)
async def test_a_malformed_variable_is_named_at_the_start(monkeypatch, name, text):
    monkeypatch.setenv(name, text)
    with pytest.raises(ConfigError, match=f"{name} is '{text}'"):
        await Node().start()


@pytest.mark.parametrize(("role", "runs_tasks"), [("member", False), ("test", True)])
async def test_the_switch_leaves_jobs_and_tests_alone(monkeypatch, role, runs_tasks):
    monkeypatch.setenv(RUN_TASKS, "0")
    monkeypatch.setenv("RAFTHTTP_ROLE", role)
    node = Node()
    has_run = asyncio.Event()

    @node.task
    async def task() -> None: ...

    @node.job(once=True)
    async def job(lock):
        has_run.set()

    async with node:
        await until(has_run.is_set, "the job")
        assert node.job.runs_tasks is runs_tasks
