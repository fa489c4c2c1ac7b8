"""A process takes only a table that it can trust, and gives it up with its member."""

import asyncio
import logging
import socket
import sys
from contextlib import asynccontextmanager, closing, suppress

import pytest

from harness.waiting import until
from rafthttp.features.cache.local import link
from rafthttp.features.cache.local.reader import TableReader, Tally
from rafthttp.features.cache.local.table import LAYOUT, NO_TABLE, SharedTable
from rafthttp.features.cache.operations import Fetch
from rafthttp.features.cache.records import NEVER
from rafthttp.raft.runtime.clock import boot_ns

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux can seal a file")


@asynccontextmanager
async def following(serve):
    """Yield a reader, and the tasks. The last is the member's end of the latest connection."""

    async def member(sock):
        with sock, closing(SharedTable()) as table, suppress(ConnectionError):
            table.publish(NEVER, 0)
            table.add("n", "k", b"")
            await serve(sock, table.descriptor)

    async def connect():
        ends = socket.socketpair()
        for end in ends:
            end.setblocking(False)
        tasks.append(group.create_task(member(ends[0])))
        return ends[1]

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(link.follow(reader := TableReader(), connect))]
        yield reader, tasks
        tasks[0].cancel()


async def test_a_reader_reports_and_finds_the_next_member(monkeypatch):
    monkeypatch.setattr(link, "REPORT_SECONDS", 0)
    reports = []
    async with following(lambda *ends: link.serve(*ends, reports.append)) as (reader, tasks):
        assert reader.find("n", ["k"]) is None
        reader.count_miss("n")
        await until(lambda: reports)
        assert reader.find("n", ["k"]) == [None]
        reader.ask_for(fetch := Fetch("n", ["other"]))
        await until(lambda: reports[1:])
        assert [one.tallies["n"] for one in reports[:2]] == [Tally(misses=1), Tally(1, 0, 1, 1)]
        assert reports[1].lacking == [fetch]
        tasks[-1].cancel()
        await until(lambda: reader.memory is NO_TABLE)
        await until(lambda: reader.find("n", ["k"]) or reader.count_miss("n"))


async def test_a_reader_that_ends_reports_its_last_reads():
    reports = []
    async with following(lambda *ends: link.serve(*ends, reports.append)) as (reader, _):
        reader.count_miss("n")
        await until(lambda: reports)
        for _ in range(3):
            reader.find("n", ["k"])
    assert [report.tallies["n"] for report in reports] == [Tally(misses=1), Tally(3, 0, 3, 3)]


@pytest.mark.parametrize("turns", range(12))
async def test_a_reader_finds_the_next_member_whenever_the_first_one_ends(turns, monkeypatch):
    """The end comes before the offer, before the first report, or among later reports."""
    monkeypatch.setattr(link, "REPORT_SECONDS", 0)
    reports_by_member = []

    async def serve(sock, descriptor):
        reports = []
        reports_by_member.append(reports)
        if len(reports_by_member) > 1:
            await link.serve(sock, descriptor, reports.append)
        elif turns:
            socket.send_fds(sock, [link._OFFER.pack(LAYOUT, boot_ns())], [descriptor])
            for _ in range(turns - 1):
                reader.ask_for(Fetch("n", ["other"]))
                await asyncio.sleep(0)

    def reads_from_next_member():
        reader.count_miss("n")
        return any(reports_by_member[1:]) and reader.find("n", ["k"])

    async with following(serve) as (reader, _):
        await until(reads_from_next_member)
    assert len(reports_by_member) == 2


@pytest.mark.parametrize(
    ("layout", "ahead_ns", "cause"),
    [
        (None, 0, "no table"),
        (LAYOUT + 1, 0, "another release"),
        (LAYOUT, 10**12, "another clock"),
        (LAYOUT, -(10**10), "another clock"),
    ],
)
async def test_a_table_of_another_release_or_clock_is_not_used(layout, ahead_ns, cause, caplog):
    async def offer(sock, descriptor):
        if layout is not None:
            socket.send_fds(sock, [link._OFFER.pack(layout, boot_ns() + ahead_ns)], [descriptor])

    caplog.set_level(logging.DEBUG, "rafthttp")
    async with following(offer) as (reader, _):
        reader.count_miss("n")
        await until(lambda: cause in caplog.text)
        assert reader.memory is NO_TABLE
