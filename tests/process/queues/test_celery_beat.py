"""Real processes of Celery beat that are killed, paused and stopped."""

import os
import signal
import sqlite3
import sys
from contextlib import closing, suppress

import pytest

from harness.hosts.host import APPLICATIONS
from harness.pages import block
from harness.processes.program import Program
from harness.queues import celery_sites
from harness.queues.celery_sites import ALONE, START_METHODS
from harness.waiting import TIMEOUT_SECONDS, wait_until
from rafthttp.features.queues import calls

pytestmark = pytest.mark.slow

open_site = celery_sites.open_site

PAGE = "docs/redis/celery.md"
SENDS = "this beat now sends"
STANDS_BY = "this beat stands by"
OFTEN = {"often": {"task": "work", "args": ["beat"], "schedule": 1}}
DAILY = {"daily": {"task": "report", "schedule": 86400, "options": {"queue": "daily"}}}
LONG_AGO = "2020-01-01 00:00:00"


def read_setting(code, name):
    settings = {}
    exec(code, settings)
    return settings[name]


def start_beat(site, name, logs, command=("beat",), **settings):
    defaults = {
        "beat_scheduler": read_setting(block(PAGE, "crontab("), "beat_scheduler"),
        "beat_schedule": OFTEN,
        "include": ["celery_beats"],
    }
    (site.directory / name).touch()
    beat = site.start(*command, "-l", "info", "--logfile", name, **defaults | settings)
    wait_for_log(site, name, logs)
    return beat


def wait_for_log(site, name, text):
    wait_until(lambda: text in (site.directory / name).read_text(), f"{name} logs {text!r}")


def count_tasks(site, queue="celery"):
    return sum(stats.waiting for stats in site.ask(calls.read_stats(f"celery/{queue}")))


def wait_for_more_tasks(site):
    before = count_tasks(site)
    wait_until(lambda: count_tasks(site) > before + 1, "beat sends more tasks")


def stop(beat):
    beat.terminate()
    assert beat.wait(TIMEOUT_SECONDS) == 0


def test_others_take_over_from_a_paused_and_a_killed_beat_and_no_run_is_doubled(open_site):
    site = open_site()
    first = start_beat(site, "first", SENDS)
    second = start_beat(site, "second", STANDS_BY)
    (site.directory / "pause").touch()
    wait_for_log(site, "second", SENDS)
    wait_for_more_tasks(site)
    first.send_signal(signal.SIGCONT)
    wait_for_log(site, "first", "was sent already")
    wait_for_log(site, "first", STANDS_BY)
    second.close()
    wait_for_more_tasks(site)
    stop(first)
    with site.app.connection_for_read() as connection:
        client = connection.transport.cluster.client
    with client.lock("celery/beat:__main__", timeout=0) as released:
        assert not released.lost


def test_beat_goes_on_after_an_outage(open_site):
    site = open_site()
    beat = start_beat(site, "beat", SENDS, broker_transport_options={"timeout": 2})
    wait_for_more_tasks(site)
    site.cluster.nodes[0].kill()
    wait_for_log(site, "beat", "waits for the cluster")
    site.cluster.start_all()
    wait_for_more_tasks(site)
    stop(beat)


def test_a_worker_runs_the_tasks_of_its_own_beat(open_site):
    site = open_site()
    worker = start_beat(site, "worker", SENDS, ("worker", "-B", "-c", "1", *ALONE))
    wait_until(lambda: len(site.runs()) > 1, "the worker runs the periodic task")
    stop(worker)


def test_a_beat_with_a_database_continues_from_the_runs_of_a_killed_one(open_site):
    site = open_site()
    scheduler = read_setting(block(PAGE, "DatabaseScheduler"), "CELERY_BEAT_SCHEDULER")
    stop(start_beat(site, "setup", SENDS, beat_scheduler=scheduler, beat_schedule=OFTEN | DAILY))
    with closing(sqlite3.connect(site.directory / "beat.sqlite3")) as database, database:
        database.execute("UPDATE django_celery_beat_periodictask SET last_run_at = ?", [LONG_AGO])
    settings = {"beat_scheduler": scheduler, "beat_schedule": {}, "result_expires": None}
    with site.app.connection_for_read() as connection:
        client = connection.transport.cluster.client
    with client.lock("celery/beat:__main__"):  # both read that the daily task is due
        beats = {name: start_beat(site, name, STANDS_BY, **settings) for name in ("a", "b")}
    wait_until(lambda: count_tasks(site, "daily"), "the daily task is sent")
    wait_for_more_tasks(site)
    [sender] = [name for name in beats if SENDS in (site.directory / name).read_text()]
    beats.pop(sender).close()
    [successor] = beats
    wait_for_log(site, successor, SENDS)
    wait_for_more_tasks(site)
    assert count_tasks(site, "daily") == 1
    stop(beats[successor])


def run_python(*arguments):
    command = [sys.executable, *arguments]
    return Program.check_output(command, text=True, timeout=4 * TIMEOUT_SECONDS)


@pytest.mark.parametrize(
    "start_method", [pytest.param("fork", marks=pytest.mark.gate), "spawn", "forkserver"]
)
def test_the_beat_of_a_killed_worker_hands_over_and_status_names_its_successor(
    open_site, start_method
):
    site = open_site()
    command = ("worker", "-B", "-P", "solo", *ALONE)
    worker = start_beat(site, "worker", "ready.", command, **START_METHODS[start_method])
    try:
        wait_until(site.runs, "its beat sends")
        worker.kill()
        successor = start_beat(site, "successor", SENDS)
        if start_method == "fork":  # Celery gives any other beat no log file
            wait_for_log(site, "worker", f"its worker (process {worker.pid}) is gone")
    finally:
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(worker.pid, signal.SIGKILL)
        worker.wait()
    status = run_python("-m", "rafthttp", "status", "--url", site.cluster.nodes[0].address)
    assert f"celery/beat:__main__  client-{successor.pid}@" in status


def test_beat_outlives_an_error_at_each_statement_of_its_database(monkeypatch):
    monkeypatch.setenv("RAFTHTTP_ROLE", "test")
    statements = int(run_python(APPLICATIONS / "celery_beat_faults.py"))
    assert statements > 20
