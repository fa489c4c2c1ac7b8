"""The code of the page about jobs runs on a real node, and does what the page says."""

import asyncio
import re
from datetime import UTC, datetime, timedelta
from functools import partial
from zoneinfo import ZoneInfo

import pytest

from harness.pages import ROOT, block, run_python
from harness.servers.typed_nodes import Empty, TypedNodes
from harness.waiting import until
from rafthttp import Lock, Node
from rafthttp.features.jobs import schedules

PAGE = "docs/features/jobs.md"


@pytest.fixture(autouse=True)
def short_intervals(monkeypatch):
    monkeypatch.setattr(schedules, "EVERY_SECONDS_MIN", 0.1)


async def test_the_nightly_job_of_the_table_is_due_at_three_in_london():
    (decorator,) = re.findall(r"`(@node.job\(cron=.*?\))`", (ROOT / PAGE).read_text("utf-8"))
    node = Node(Empty)
    await run_python(f"{decorator}\nasync def report(lock, due): ...", node=node)
    (status,) = node.job.status()
    assert datetime.fromtimestamp(status.next_run, ZoneInfo("Europe/London")).hour == 3


async def test_each_shop_is_a_job():
    node, synced = Node(Empty), set()

    async def sync_shop(shop, lock, due):
        synced.add((shop, lock.name))

    code = block(PAGE, "sync_shop").replace("minutes=10", "seconds=0.1")
    await run_python(code, node=node, sync_shop=sync_shop, timedelta=timedelta, partial=partial)
    async with node:
        await until(lambda: len(synced) == 2)
    assert synced == {("north", "job/sync-north"), ("south", "job/sync-south")}


async def test_orders_are_imported_by_a_plain_function():
    node, saved = Node(Empty), []
    names = {"Lock": Lock, "read_old_orders": lambda: [1, 2], "save_order": saved.append}
    await run_python(block(PAGE, "import_orders"), node=node, **names)
    async with node:
        await until(lambda: node.job.status()[0].outcome == "done")
    assert saved == [1, 2]


async def test_the_poller_runs_without_a_schedule_and_is_cancelled_at_a_stop():
    node, events = Node(Empty), []

    async def fetch_feed():
        events.append("began")
        try:
            await asyncio.Event().wait()
        finally:
            events.append("cleaned up")

    names = {"Lock": Lock, "asyncio": asyncio, "fetch_feed": fetch_feed}
    await run_python(block(PAGE, "poll_feed"), node=node, **names)
    async with node:
        await until(lambda: events == ["began"])
        assert await node.lock_holder("job/poll_feed") is not None
    assert events == ["began", "cleaned up"]


async def test_an_election_does_not_interrupt_a_job_without_a_schedule(tmp_path):
    locks = []

    def declare(number, node):
        @node.job
        async def poll_feed(lock):
            locks.append(lock)
            await asyncio.Event().wait()

    async with TypedNodes(tmp_path, Empty, declare=declare) as nodes:
        await until(lambda: locks)
        first = nodes.leader
        second = (first + 1) % 3
        await nodes.let_lead(second)
        new = nodes.running[second].leader
        old = nodes.running[first]
        assert new.id != old.id
        (lock,) = locks
        assert (await old.lock_holder("job/poll_feed")).fence == lock.fence
        assert not lock.cancelled


async def test_a_download_that_hangs_is_cancelled():
    node = Node(Empty)
    code = block(PAGE, "fetch_prices").replace("every=60, timeout=45", "every=0.1, timeout=0.01")
    names = {"Lock": Lock, "datetime": datetime, "download_prices": asyncio.Event().wait}
    await run_python(code, node=node, **names)
    async with node:
        await until(lambda: node.job.status()[0].error == "it took longer than 0.01 s")


def test_the_page_has_only_shorthands_that_exist():
    text = (ROOT / PAGE).read_text("utf-8")
    assert len({str(schedules.Cron(one)) for one in re.findall(r"`(@\w+)`", text)}) == 5


def test_a_week_begins_on_thursday_and_the_first_of_six_fields_is_the_second():
    week, six = schedules.Every(7 * 24 * 3600), schedules.Cron("0 3 * * * *")
    assert f"{datetime.fromtimestamp(week.following(2e9), UTC):%w %H:%M}" == "4 00:00"
    assert six.following(3600) == 3600 + 3 * 60
