"""When three servers run a job, in virtual time: pauses, overruns, and releases with new schedules.

The simulation begins on 14 November 2023 at 22:30:00 UTC.
"""

import asyncio
import logging
import random
import time
from datetime import datetime, timedelta
from itertools import pairwise
from typing import NamedTuple

import pytest

from harness.server_simulator.application import Host, Hosts
from harness.server_simulator.runs import simulated
from harness.servers.typed_nodes import Empty
from rafthttp.features.jobs.call import SLEEP_SECONDS_MAX
from rafthttp.features.jobs.requests import JobRequest, RequestRun

pytestmark = pytest.mark.slow


class Attempt(NamedTuple):
    host: Host
    began: float
    due: datetime | None


class Cluster:
    """Servers with one job, whose function is `work` and whose options are those of a release."""

    def __init__(self, loop, rng):
        self.loop, self.hosts = loop, Hosts(loop, rng, self._program, lambda *_: asyncio.sleep(0))
        self.options, self.attempts = {}, []
        self.work = lambda: asyncio.sleep(0)
        for host in self.hosts.all:
            host._rate, host.date_error = 1.0, 0

    def _program(self, host):
        node = host.new_node(Empty)

        @node.job(**{"ttl": 1, **self.options[host]})
        async def job(lock, due=None):
            self.attempts.append(Attempt(host, self.loop.now, due))
            await self.work()

        return node

    async def stop(self, *hosts):
        for host in hosts or self.hosts.all:
            if host.is_up:
                await host.spawn(host.stop())
            host.crash()

    async def release(self, *hosts, **options):
        """Starts some servers again with other options, one after the other; by default all."""
        for host in hosts or self.hosts.all:
            await self.stop(host)
            self.options[host] = options
            host.start()
            await asyncio.sleep(0.3)

    async def has_attempts(self, count):
        await self.hosts.until(lambda: len(self.attempts) >= count, f"{count} attempts")

    async def status(self):
        await asyncio.sleep(0.1)
        (status,) = {host.node.job.status()[0] for host in self.hosts.all if host.is_up}
        return status

    def pauses(self):
        return [after.began - before.began for before, after in pairwise(self.attempts)]

    def dues(self):
        return [f"{one.due:%M:%S}" if one.due else None for one in self.attempts]


@pytest.fixture
def cluster():
    rng = random.Random(0)
    with simulated(rng, "tests/features/jobs/test_jobs_in_time.py") as loop:
        logging.getLogger("rafthttp").setLevel(logging.WARNING)
        yield Cluster(loop, rng)
        logging.getLogger("rafthttp").setLevel(logging.CRITICAL)  # the end kills every task


async def fail():
    raise ConnectionError("the partner is down")


def lines(caplog):
    return [one.getMessage() for one in caplog.records if one.name == "rafthttp.jobs"]


@pytest.mark.wide
@pytest.mark.parametrize("options", [{}, {"once": True}, {"every": 2}])
def test_the_pauses_hold_for_the_whole_cluster_although_clocks_differ(cluster, options, caplog):
    async def main():
        for host, error in zip(cluster.hosts.all, (-20, 0, 20), strict=True):
            host.date_error = 0 if "every" in options else error
        cluster.work = fail
        await cluster.release(**options)
        await cluster.has_attempts(4)
        return await cluster.status()

    status = cluster.loop.run(main())
    assert cluster.pauses() == pytest.approx([1.1, 2.1, 4.1], abs=0.11)
    assert len({one.host for one in cluster.attempts}) > 1
    assert (status.outcome, status.failures, status.runs_on) == ("failed", 4, None)
    assert status.error == "ConnectionError: the partner is down"
    # By the leader's clock, the pause may be over before this clock's present time.
    assert status.next_run == pytest.approx(max(status.last_run + 8, time.time()), abs=0.1)
    assert [line.split(",")[0] for line in lines(caplog)] == [
        f"the job job failed. It is tried again in {seconds} s" for seconds in (1, 2, 4, 8)
    ]


@pytest.mark.wide
def test_no_run_is_repeated_after_a_clock_that_was_ahead_is_corrected(cluster):
    async def main():
        ahead = cluster.hosts.all[0]
        ahead.date_error = 10
        await cluster.release(every=2)
        await asyncio.sleep(4)
        ahead.set_date_error(0)
        await cluster.has_attempts(len(cluster.attempts) + 1)

    cluster.loop.run(main())
    early, timely = cluster.attempts[-2:]
    assert timely.due - early.due == timedelta(seconds=2)
    assert timely.began - early.began == pytest.approx(12, abs=0.1)


@pytest.mark.wide
def test_a_pause_is_not_cut_short_by_a_restart_of_all_servers(cluster):
    async def main():
        cluster.work = fail
        await cluster.release(once=True)
        await cluster.has_attempts(3)
        await asyncio.sleep(0.1)
        for host, error in zip(cluster.hosts.all, (20, 25, 30), strict=True):
            host.crash()
            host.date_error = error
            host.start()
        cluster.work = lambda: asyncio.sleep(0)
        await cluster.has_attempts(4)
        return await cluster.status()

    status = cluster.loop.run(main())
    assert 4 <= cluster.pauses()[2] < 10
    assert (status.outcome, status.failures, status.error) == ("done", 0, None)
    assert status.next_run is None


@pytest.mark.wide
def test_after_a_crash_another_server_begins_the_run_again_after_the_ttl(cluster):
    async def main():
        cluster.work = asyncio.Event().wait
        await cluster.release(once=True)
        await cluster.has_attempts(1)
        assert (await cluster.status()).runs_on == cluster.attempts[0].host.id
        cluster.attempts[0].host.crash()
        crashed = cluster.loop.now
        await cluster.has_attempts(2)
        assert cluster.attempts[1].began - crashed < 2
        return await cluster.status()

    status = cluster.loop.run(main())
    assert (status.outcome, status.runs_on) == ("running", cluster.attempts[1].host.id)


@pytest.mark.wide
def test_an_overrun_is_logged_and_then_the_latest_run_begins(cluster, caplog):
    async def main():
        cluster.work = lambda: asyncio.sleep(5 if len(cluster.attempts) == 1 else 0)
        await cluster.release(every=2)
        await cluster.has_attempts(1)
        assert not (await cluster.status()).is_overdue
        await asyncio.sleep(2.5)
        assert (await cluster.status()).is_overdue
        await cluster.has_attempts(3)

    cluster.loop.run(main())
    assert cluster.dues() == ["30:02", "30:06", "30:08"]
    (line,) = lines(caplog)
    assert "still busy with its run of 2023-11-14 22:30:02+00:00, and the next run is due" in line


@pytest.mark.wide
def test_without_retry_each_run_begins_in_time_and_no_line_promises_more(cluster, caplog):
    async def main():
        cluster.work = asyncio.Event().wait
        await cluster.release(every=1, retry=False, timeout=0.2)
        await cluster.has_attempts(4)

    cluster.loop.run(main())
    assert cluster.dues() == ["30:01", "30:02", "30:03", "30:04"]
    assert set(lines(caplog)) == {
        (
            "the job job timed out after 0.2 s, and was cancelled. This run is not tried again"
            " (retry=False)"
        )
    }


@pytest.mark.wide
def test_servers_that_wait_for_their_first_leader_do_not_warn(cluster, caplog):
    async def main():
        first, *others = cluster.hosts.all
        await cluster.release(first)
        await asyncio.sleep(30)
        await cluster.release(*others)
        await cluster.has_attempts(1)

    cluster.loop.run(main())
    assert lines(caplog) == []


@pytest.mark.wide
@pytest.mark.parametrize(
    "before",
    [{}, {"once": True}, {"every": 3600}, {"cron": "0 22 * * *", "timezone": "Asia/Tokyo"}],
)
def test_a_new_schedule_waits_for_its_next_time(cluster, before):
    async def main():
        await cluster.release(**before)
        await asyncio.sleep(1)
        await cluster.release(cron="5 30 * * * *")
        await asyncio.sleep(4)

    cluster.loop.run(main())
    assert [due for due in cluster.dues() if due] == ["30:05"]


@pytest.mark.wide
def test_a_rollback_does_not_make_up_for_a_time_of_the_old_schedule(cluster):
    async def main():
        await cluster.release(cron="2,6,9 30 * * * *")
        await asyncio.sleep(2)
        await cluster.release(cron="@daily")
        await asyncio.sleep(3)
        await cluster.release(cron="2,6,9 30 * * * *")
        await asyncio.sleep(3)

    cluster.loop.run(main())
    assert cluster.dues() == ["30:02", "30:09"]


@pytest.mark.wide
def test_the_latest_run_is_made_up_for_if_all_were_down(cluster):
    async def main():
        await cluster.release(cron="4,6 30 * * * *")
        await asyncio.sleep(1)
        await cluster.stop()
        await asyncio.sleep(5)
        await cluster.release(cron=" 4,6  30 * * * *")
        await asyncio.sleep(2)

    cluster.loop.run(main())
    assert cluster.dues() == ["30:06"]


@pytest.mark.wide
def test_while_servers_have_two_schedules_each_time_of_either_runs_once(cluster):
    async def main():
        canary = cluster.hosts.all[0]
        await cluster.release(every=2)
        await cluster.release(canary, cron="*/3 * * * * *")
        await asyncio.sleep(9.3)
        await cluster.stop(canary)
        await asyncio.sleep(4)

    cluster.loop.run(main())
    assert cluster.dues() == [f"30:{due:02}" for due in (2, 3, 4, 6, 8, 9, 10, 12, 14)]


@pytest.mark.wide
def test_a_run_that_a_release_interrupts_begins_again_with_the_same_due(cluster):
    async def main():
        cluster.work = asyncio.Event().wait
        await cluster.release(cron="2 30 * * * *", timezone="Asia/Tokyo")
        await cluster.has_attempts(1)
        await cluster.stop()
        cluster.work = lambda: asyncio.sleep(0)
        await cluster.release(cron="@daily", timezone="Europe/Paris")
        await asyncio.sleep(3)
        return await cluster.status()

    assert cluster.loop.run(main()).outcome == "done"
    assert {f"{one.due}" for one in cluster.attempts} == {"2023-11-15 07:30:02+09:00"}


@pytest.mark.wide
def test_a_run_that_has_failed_ends_with_its_schedule(cluster):
    async def fail():
        raise KeyError

    async def main():
        cluster.work = fail
        await cluster.release(every=2)
        await cluster.has_attempts(2)
        await asyncio.sleep(0.2)
        await cluster.stop()
        cluster.attempts.clear()
        await cluster.release(cron="@daily")
        await asyncio.sleep(10)

    cluster.loop.run(main())
    assert cluster.attempts == []


EARLY = {"cron": "2 30 * * * *"}


def hang():
    return asyncio.Event().wait()


@pytest.mark.wide
@pytest.mark.parametrize(
    ("work", "releases"),
    [
        (fail, [EARLY, {**EARLY, "retry": False}]),
        (fail, [{**EARLY, "retry": False}, EARLY]),
        (hang, [{**EARLY, "retry": False}, EARLY]),
        (fail, [{**EARLY, "retry": False}, {"cron": "@daily"}]),
        (fail, [{"once": True, "retry": False}, {"once": True}]),
        (fail, [EARLY, {"cron": "@daily"}, EARLY]),
        (fail, [EARLY, {"once": True}, {"cron": "@daily"}]),
        (hang, [EARLY, {"once": True}, {"cron": "@daily"}]),
        (hang, [EARLY, {"cron": "@weekly", "retry": False}, {"cron": "@daily"}]),
    ],
)
def test_a_release_begins_no_run_that_was_given_up_and_shows_none_as_next(cluster, work, releases):
    async def main():
        cluster.work = work
        for options in releases:
            await cluster.stop()
            cluster.attempts.clear()
            await cluster.release(**options)
            await asyncio.sleep(4)
        await asyncio.sleep(4)
        return await cluster.status()

    next_run = cluster.loop.run(main()).next_run
    assert cluster.attempts == []
    assert next_run is None or next_run % 3600 in (0, 1802)


@pytest.mark.wide
def test_a_run_that_fails_during_a_rolling_release_is_left_to_the_old_schedule(cluster):
    async def main():
        cluster.work = fail
        await cluster.release(**EARLY)
        await cluster.release(*cluster.hosts.all[:2], cron="@daily")
        await cluster.has_attempts(4)

    cluster.loop.run(main())
    assert {one.host for one in cluster.attempts} == {cluster.hosts.all[2]}


@pytest.mark.wide
def test_a_run_that_a_release_interrupts_is_tried_until_it_is_done(cluster):
    async def main():
        cluster.work = hang
        await cluster.release(**EARLY)
        await cluster.has_attempts(1)
        await cluster.stop()
        cluster.work = fail
        await cluster.release(cron="@daily")
        await cluster.has_attempts(4)

    cluster.loop.run(main())
    assert cluster.dues() == ["30:02"] * 4


@pytest.mark.wide
@pytest.mark.parametrize("every", [timedelta(days=36500), timedelta.max])
def test_an_interval_that_is_longer_than_the_time_since_1970_waits(cluster, every):
    async def main():
        await cluster.release(every=every)
        await asyncio.sleep(2)
        return await cluster.status()

    status = cluster.loop.run(main())
    assert (status.outcome, status.next_run) == (None, every.total_seconds())


@pytest.mark.wide
def test_a_server_that_has_restarted_does_not_show_its_old_attempt_as_running(cluster):
    async def main():
        cluster.work = hang
        await cluster.release(ttl=10)
        await cluster.has_attempts(1)
        host = cluster.attempts[0].host
        host.crash()
        host.start()
        await asyncio.sleep(3)
        return host.node.job.status()[0]

    status = cluster.loop.run(main())
    assert (len(cluster.attempts), status.outcome, status.runs_on) == (1, "interrupted", None)


@pytest.mark.wide
def test_the_next_attempt_is_shown_when_a_new_leader_has_begun_the_pause_again(cluster):
    async def main():
        cluster.work = fail
        await cluster.release(once=True)
        await cluster.has_attempts(4)
        await asyncio.sleep(6)
        await cluster.stop()
        await cluster.release(once=True)
        await asyncio.sleep(4)
        before = await cluster.status()
        await cluster.has_attempts(5)
        return before, await cluster.status()

    before, after = cluster.loop.run(main())
    assert before.next_run == pytest.approx(after.last_run, abs=0.2)


@pytest.mark.wide
def test_a_job_that_becomes_once_runs_once_and_never_again(cluster):
    async def main():
        for _ in range(2):
            count = len(cluster.attempts)
            await cluster.release(every=1)
            await cluster.has_attempts(count + 2)
            await cluster.release(cluster.hosts.all[0], once=True)
            await asyncio.sleep(2)
            await cluster.release(once=True)
            await asyncio.sleep(1)

    cluster.loop.run(main())
    dues = cluster.dues()
    assert None in dues
    assert len(dues) == len(set(dues))


@pytest.mark.wide
def test_a_new_cluster_starts_1000_standing_jobs_at_once_and_without_a_warning(cluster, caplog):
    running = []

    async def read_queue(lock):
        running.append(lock.name)
        await asyncio.Event().wait()

    def program(host):
        node = host.new_node(Empty)
        for number in range(1000):
            node.job(read_queue, name=str(number))
        return node

    async def main():
        began = cluster.loop.now
        for host in cluster.hosts.all:
            host.program = program
            host.start()
        await cluster.hosts.until(lambda: len(running) >= 1000, "all jobs run")
        assert cluster.loop.now - began < 3
        assert len(set(running)) == len(running)
        await asyncio.gather(*(host.spawn(host.node.job.stop()) for host in cluster.hosts.all))

    cluster.loop.run(main())
    assert lines(caplog) == []


async def request_run(cluster):
    await cluster.hosts.all[0].spawn(cluster.hosts.all[0].node._ask(JobRequest(RequestRun("job"))))


@pytest.mark.wide
def test_a_requested_run_begins_at_once_and_replaces_no_scheduled_one(cluster):
    async def main():
        await cluster.release(every=20)
        await asyncio.sleep(25 - time.time() % 20)
        await request_run(cluster)
        await asyncio.sleep(0.5)
        assert cluster.dues() == ["30:20", "30:25"]
        await asyncio.sleep(16)

    cluster.loop.run(main())
    assert cluster.dues() == ["30:20", "30:25", "30:40"]


@pytest.mark.wide
def test_a_requested_run_follows_the_one_under_way_although_clocks_differ(cluster):
    async def main():
        for host, error in zip(cluster.hosts.all, (-20, 0, 20), strict=True):
            host.date_error = error
        cluster.work = lambda: asyncio.sleep(5)
        await cluster.release(cron="0 3 * * *")
        await asyncio.sleep(1)
        await request_run(cluster)
        await cluster.has_attempts(1)
        await request_run(cluster)
        await asyncio.sleep(20)

    cluster.loop.run(main())
    assert cluster.attempts[0].due < cluster.attempts[1].due
    assert cluster.pauses() == pytest.approx([5.1], abs=0.1)


@pytest.mark.wide
def test_a_request_ends_the_pause_of_a_failed_run_and_adds_no_second_run(cluster):
    async def main():
        cluster.work = fail
        await cluster.release(every=60)
        await asyncio.sleep(50)
        await cluster.has_attempts(4)
        await asyncio.sleep(1)
        cluster.work = lambda: asyncio.sleep(0)
        await request_run(cluster)
        await asyncio.sleep(10)
        return await cluster.status()

    status = cluster.loop.run(main())
    assert cluster.dues() == ["31:00"] * 5
    assert cluster.pauses()[-1] < 2
    assert (status.outcome, status.failures) == ("done", 0)


@pytest.mark.wide
@pytest.mark.parametrize("retry", [True, False])
def test_a_requested_run_whose_member_dies_begins_again_like_any_other(cluster, retry):
    async def main():
        cluster.work = lambda: asyncio.sleep(2)
        await cluster.release(cron="0 3 * * *", retry=retry)
        await asyncio.sleep(1)
        await request_run(cluster)
        await cluster.has_attempts(1)
        cluster.attempts[0].host.crash()
        await asyncio.sleep(SLEEP_SECONDS_MAX + 10)
        return await cluster.status()

    status = cluster.loop.run(main())
    assert [one.due for one in cluster.attempts] == [cluster.attempts[0].due] * (1 + retry)
    assert status.outcome == ("done" if retry else "interrupted")
