"""`rafthttp job run`, with a node that has jobs."""

import asyncio
import re
from contextlib import asynccontextmanager
from itertools import count
from types import SimpleNamespace

import pytest

from harness.pages import block
from harness.servers.typed_nodes import Empty, TypedNodes
from harness.waiting import until
from rafthttp import cli
from rafthttp.cli.commands import job

PAGE = "docs/features/jobs.md"
BEGAN = r"report began on \S+ at 2\S+Z"


class Site:
    """A node with a job that is due only on leap days, and the operator who runs it."""

    def __init__(self, capsys):
        self.dues = []
        self.may_end = asyncio.Event()
        self.may_end.set()
        self.error = None
        self._capsys = capsys

    def declare(self, _, node):
        @node.job(cron="0 0 29 2 *", retry=False, ttl=60)
        async def report(lock, due):
            self.dues.append(due)
            await self.may_end.wait()
            if self.error:
                raise self.error

        @node.job(once=True)
        async def seed(lock):
            pass

    async def run(self, *arguments, code=0):
        assert await asyncio.to_thread(cli.run, [*arguments, *self.options]) == code
        return "".join(self._capsys.readouterr()).splitlines()


@asynccontextmanager
async def running_site(directory, capsys):
    site = Site(capsys)
    async with TypedNodes(directory, Empty, 1, declare=site.declare) as nodes:
        site.node = nodes.running[0]
        site.options = [
            "--timeout=60",
            "--url",
            site.node.address,
            "--secret-file",
            str(directory / "secret"),
        ]
        await until(lambda: any(one.outcome == "done" for one in site.node.job.status()))
        yield site


@pytest.mark.slow
async def test_a_run_is_recorded_and_its_failure_fails_the_command(tmp_path, capsys):
    async with running_site(tmp_path, capsys) as site:
        typed, *shown = block(PAGE, "job run").splitlines()
        began, done = await site.run(*re.sub(r"--url \S+", "", typed).split()[2:])
        assert re.fullmatch(BEGAN, began)
        assert re.fullmatch(BEGAN, shown[0])
        assert done == shown[1]
        status = site.node.job.status()[0]
        assert (status.outcome, status.last_on) == ("done", site.node.id)
        assert status.next_run > status.last_run >= site.dues[0].timestamp() - 0.001

        site.error = ValueError("no\npaper")
        *_, failed = await site.run("job", "run", "report", "--wait", code=1)
        assert failed.startswith("rafthttp: the outcome of report is: failed: ValueError: no")
        assert site.dues[0] < site.dues[1]


@pytest.mark.slow
async def test_requests_during_a_run_are_one_run_after_it(tmp_path, capsys):
    async with running_site(tmp_path, capsys) as site:
        site.may_end.clear()
        (began,) = await site.run("job", "run", "report")
        assert re.fullmatch(BEGAN, began)
        for _ in range(2):
            lines = await site.run("job", "run", "report")
            running = began.replace("report", "report is still running: it", 1)
            assert lines == [f"{running}. The new run begins when that one has ended"]
        assert len(site.dues) == 1
        site.may_end.set()
        await until(lambda: len(site.dues) == 2 and site.node.job.status()[0].outcome == "done")
        status = site.node.job.status()[0]
        assert status.next_run > status.last_run


@pytest.mark.slow
async def test_a_run_that_no_process_can_begin_stays_requested(tmp_path, capsys, monkeypatch):
    hurried = SimpleNamespace(monotonic=count(step=3600).__next__, sleep=lambda _: None)
    monkeypatch.setattr(job, "time", hurried)
    async with running_site(tmp_path, capsys) as site:
        async with site.node.lock("job/report", ttl=60):
            (line,) = await site.run("job", "run", "report", code=4)
            assert "no process has begun report within 60 s. It stays requested" in line
            assert "the lock job/report may be held" in line
        await until(lambda: site.dues)


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("reprot", "there is no job 'reprot'. Did you mean 'report'?"),
        ("REPORT", "Did you mean 'report'?"),
        ("job/report", "Did you mean 'report'?"),
        ("seed", "seed runs once. Only a job with cron= or every= can be run now"),
    ],
)
async def test_a_job_that_cannot_be_run_is_named(name, text, tmp_path, capsys):
    async with running_site(tmp_path, capsys) as site:
        (line,) = await site.run("job", "run", name, code=1)
        assert text in line
        assert site.dues == []
