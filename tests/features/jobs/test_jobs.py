"""`Node.job` with real nodes: who runs a job, when it runs again, and what is refused."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from fastapi import FastAPI

from harness.servers.typed_nodes import Empty, EmptyFSM, TypedNodes
from harness.waiting import until
from rafthttp import ConfigError, Lock, Node
from rafthttp.features.jobs import jobs, schedules
from rafthttp.features.jobs import runner as job_runner


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(job_runner, "PAUSE_SECONDS", 0.05)
    monkeypatch.setattr(schedules, "EVERY_SECONDS_MIN", 0.1)


async def has_length(events: list[Any], count: int) -> None:
    await until(lambda: len(events) >= count, f"{count} events")


@pytest.mark.usefixtures("both_modes")
async def test_a_job_runs_on_one_node_and_a_clean_stop_hands_it_over(tmp_path: Path) -> None:
    running: list[int] = []
    fences: list[int] = []

    def declare(number: int, node: Node[Empty]) -> None:
        @node.job(ttl=600)
        async def mail(lock: Lock) -> None:
            running.append(number)
            fences.append(lock.fence)
            try:
                await asyncio.Event().wait()
            finally:
                assert running == [number]
                running.remove(number)

    async with TypedNodes(tmp_path, Empty, declare=declare) as nodes:
        for count in (1, 2):
            await has_length(fences, count)
            await nodes.stop(running[0])
        assert fences == sorted(set(fences))


@pytest.mark.wide
@pytest.mark.usefixtures("both_modes")
async def test_a_job_with_once_is_repeated_until_it_ends_and_never_again(tmp_path: Path) -> None:
    begun: list[int] = []

    def declare(number: int, node: Node[Empty]) -> None:
        @node.job(once=True)
        async def import_seats(lock: Lock) -> None:
            begun.append(number)
            if len(begun) < 3:
                raise OSError("the file is not there yet")

    def all_know() -> bool:
        return all(node.job.status()[0].outcome == "done" for node in nodes.running.values())

    async with TypedNodes(tmp_path, Empty, declare=declare) as nodes:
        await until(all_know, "all nodes know that the job has ended")
        for number in range(3):
            await nodes.stop(number)
            await nodes.start(number)
        await until(all_know, "all nodes know it after a restart, too")
        assert len(begun) == 3


@pytest.mark.wide
async def test_each_scheduled_run_is_done_once_and_knows_when_it_was_due(tmp_path: Path) -> None:
    runs: list[datetime] = []

    def declare(number: int, node: Node[Empty]) -> None:
        del number

        @node.job(every=0.2)
        async def report(lock: Lock, due: datetime) -> None:
            del lock
            runs.append(due)

    async with TypedNodes(tmp_path, Empty, declare=declare):
        await has_length(runs, 5)
    assert runs == sorted(set(runs))
    assert {due.microsecond % 200_000 for due in runs} == {0}


@pytest.mark.usefixtures("both_modes")
async def test_a_run_that_failed_is_not_repeated_with_retry_false() -> None:
    runs: list[datetime] = []
    node = Node(Empty)

    @node.job(every=0.2, retry=False)
    async def report(lock: Lock, due: datetime) -> None:
        runs.append(due)
        raise OSError(lock.name)

    async with node:
        await has_length(runs, 3)
    assert runs == sorted(set(runs))


@pytest.mark.usefixtures("both_modes")
async def test_jobs_run_only_while_the_application_has_what_it_opened() -> None:
    node = Node(Empty)
    events: list[str] = []

    @node.job
    async def mail(lock: Lock) -> None:
        events.append(f"begin {lock.name}")
        try:
            await asyncio.Event().wait()
        finally:
            events.append("end")

    @asynccontextmanager
    async def lifespan(_: FastAPI) -> AsyncGenerator[None]:
        events.append("open")
        yield
        events.append("close")

    app = node.mount(FastAPI(lifespan=lifespan))
    async with app.router.lifespan_context(app):
        await has_length(events, 2)
    assert events == ["open", "begin job/mail", "end", "close"]


async def test_wrong_declarations_say_what_to_write() -> None:
    node = Node(Empty)

    async def report(lock: Lock) -> None: ...

    def plain(lock: Lock) -> None: ...

    with pytest.raises(TypeError, match=r"write: async def report\(lock, due\)"):
        node.job(every=60)(report)  # type: ignore[type-var]
    with pytest.raises(TypeError, match=r"write: def plain\(lock, due\)"):
        node.job(cron="@daily")(plain)  # type: ignore[type-var]
    with pytest.raises(ConfigError, match="either once, every or cron"):
        node.job(once=True, every=60)  # type: ignore[call-overload]
    with pytest.raises(ConfigError, match="ttl is 0; it must be at least"):
        node.job(ttl=0)
    node.job(report)
    with pytest.raises(ConfigError, match="two jobs report"):
        node.job(once=True)(report)
    async with node:
        with pytest.raises(RuntimeError, match="declare the job late before its node starts"):

            @node.job
            async def late(lock: Lock) -> None: ...

    with pytest.raises(TypeError, match="jobs need a StateMachine"):
        Node(EmptyFSM()).job(report)


async def nothing(*_: object) -> None: ...


@pytest.mark.parametrize(
    ("options", "kind", "text"),
    [
        ({"name": ""}, ConfigError, "has 0 characters; it must have 1 to 256"),
        ({"name": "x" * 257}, ConfigError, "has 257 characters"),
        ({"name": "one\nERROR two"}, ConfigError, r"'one\\nERROR two'; all its characters must be"),
        ({"name": "\x1b[2J"}, ConfigError, "must be printable"),
        ({"name": "\ud800"}, ConfigError, "must be printable"),
        ({"name": 7}, TypeError, "it must be a text"),
        ({"timeout": 0}, ConfigError, "timeout is 0; it must be more than 0"),
        ({"timeout": float("nan")}, ConfigError, "it must be more than 0"),
        ({"timeout": [60]}, TypeError, "a number of seconds, or a timedelta"),
        ({"every": "daily"}, ConfigError, "a number of seconds, or a duration such as"),
        ({"every": 60, "timezone": "Europe/London"}, ConfigError, "timezone needs cron"),
        ({"timezone": "UTC"}, ConfigError, "timezone needs cron"),
    ],
)
def test_a_wrong_option_is_refused_at_once(options, kind, text) -> None:
    with pytest.raises(kind, match=text):
        Node(Empty).job(**options)


def test_what_would_run_no_code_is_refused() -> None:
    def pages(lock):
        yield lock

    async def more_pages(lock):
        yield lock

    for function in (pages, more_pages, partial(pages)):
        with pytest.raises(TypeError, match="pages has a yield"):
            Node(Empty).job(function)
    with pytest.raises(TypeError, match="To name a job, write name="):
        Node(Empty).job("report")


def test_one_function_is_several_jobs_by_their_names() -> None:
    node = Node(Empty)
    ten = timedelta(minutes=10)
    node.job(every=ten, ttl=ten, timeout=ten)(partial(nothing, "north"))
    node.job(cron="@daily", timezone=ZoneInfo("Europe/London"), name="Süd 1")(nothing)
    node.job(nothing, name="mail")
    node.job(nothing, name="import", once=True)
    assert [(job.name, job.schedule) for job in node.job.status()] == [
        ("nothing", "every 600 s"),
        ("Süd 1", "0 0 * * * Europe/London"),
        ("mail", "always"),
        ("import", "once"),
    ]


@pytest.mark.wide
def test_a_job_beyond_the_limit_is_refused() -> None:
    node = Node(Empty)
    for number in range(jobs.JOBS_MAX):
        node.job(nothing, name=str(number))
    with pytest.raises(ConfigError, match="a node can have 5,000 jobs, and last is one more"):
        node.job(nothing, name="last")
