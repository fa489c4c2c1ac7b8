"""When the member process stays, is replaced and ends, and where its log lines go."""

import json
import os
import signal

import psutil
import pytest

from harness.clocks.idleness import idle_seconds_until
from harness.hosts import (
    DJANGO,
    Hosts,
    flask_run,
    gunicorn,
    is_running,
    kill,
    paused,
    runserver,
    uvicorn,
    uwsgi,
)
from harness.hosts.history import check
from harness.hosts.load import Load
from harness.waiting import PROMPT_SECONDS_MAX, wait_until

NODE = "node = Node(Ledger)"
STARTED = "the member runs in process"
THREADED = gunicorn("--threads", "4", workers=1)
soak = pytest.mark.soak

LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "formatters": {"own": {"format": "%(name)s %(process)d %(message)s"}},
    "handlers": {"file": {"class": "logging.FileHandler", "filename": "log", "formatter": "own"}},
    "loggers": {"rafthttp": {"level": "INFO", "handlers": ["file"], "propagate": False}},
}


def one_host(tmp_path, server, **options):
    return Hosts(tmp_path, server, size=1, starts=False, **options)


def wait_for_release(host, name):
    wait_until(lambda: host.try_call("release").text.strip() == f'"{name}"', f"release {name}")


def reload(host):
    """Send HUP, and wait until only new workers answer."""
    old = host.workers()
    host.send(signal.SIGHUP)
    wait_until(lambda: not any(map(is_running, old)))
    host.wait_for_workers()


def shorten_limit(host, seconds):
    code = (
        f"import rafthttp.node.member_process.automatic as a\na.HAND_OVER_AFTER_SECONDS = {seconds}"
    )
    host.edit("shared.py", NODE, f"{code}\n{NODE}")


@pytest.mark.parametrize(
    "server",
    [
        pytest.param(gunicorn(workers=2), id="gunicorn"),
        pytest.param(uvicorn("--timeout-worker-healthcheck", "60", workers=2), id="uvicorn"),
    ],
)
def test_a_reload_replaces_the_member_only_if_new_code_can_be_imported(tmp_path, server):
    with Hosts(tmp_path, server, is_patient=True) as hosts:
        host, term = hosts.leader(), hosts.term()
        member = host.member()
        with Load(hosts.others(host)) as load:
            reload(host)
            assert host.member() == member
            broken = "from rafthttp.host.host import Host\nassert not Host.is_member_process"
            host.edit("shared.py", NODE, f"{broken}\n{NODE}")
            reload(host)
            host.wait_for_output("the member keeps its old code: the member process did not start")
            assert (host.member(), hosts.term()) == (member, term)
            host.edit("shared.py", broken, "")
            host.edit("shared.py", 'return "one"', 'return "two"')
            reload(host)
            host.member(other_than=member)
            host.wait_for_output(STARTED, 2)
            host.wait_ready()
            load.wait_for_more()
        assert host.output().count(STARTED) == 2
        assert "a successor has newer code" in host.output()
        assert hosts.term() == term + 1
        assert load.failures() == []
        check(load.calls, hosts)


def test_a_member_without_workers_hands_over_and_stays_with_its_server(tmp_path):
    with Hosts(tmp_path, THREADED, is_patient=True, starts=False) as hosts:
        host = hosts[0]
        shorten_limit(host, 2)
        hosts.start()
        hosts.lead(host)
        member = host.member()
        with Load(hosts.others(host)) as load, paused(host.master):
            kill(*host.workers())
            wait_until(lambda: hosts.leader() is not host)
            load.wait_for_more()
        assert load.failures() == []
        host.wait_ready()
        assert (host.member(), hosts.leader() is host) == (member, False)
        check(load.calls, hosts)


@soak
@pytest.mark.parametrize("has_settings", [True, False])
def test_a_member_outlasts_its_limit_if_workers_are_only_idle(tmp_path, has_settings):
    with one_host(tmp_path, gunicorn(workers=1), has_settings=has_settings) as (host,):
        shorten_limit(host, 5)
        host.variables["JOB_SECONDS"] = "1"
        host.edit("shared.py", "await node.call(Ledger.note_run, os.getpid())", "print('tick')")
        host.start()
        wait_until(lambda: host.request("GET", "/raft/healthz").status == 200)
        host.write("a")
        member = host.member()
        kill(*host.workers())
        host.wait_for_output("tick", host.output().count("tick") + 12)
        assert (host.read(), host.member()) == (["a"], member)


def test_sigterm_to_all_makes_the_member_hand_over_and_end_behind_its_workers(tmp_path):
    with Hosts(tmp_path, gunicorn(workers=1), is_patient=True) as hosts:
        host, term = hosts.leader(), hosts.term()
        member = host.member()
        with Load(hosts.others(host)) as load:
            os.kill(member, signal.SIGTERM)
            wait_until(lambda: hosts.leader() is not host)
            host.write("still served")
            assert host.member() == member
            with paused(host.master):
                kill(*host.workers())
                idle_seconds = idle_seconds_until(lambda: not is_running(member), [member])
                assert idle_seconds < PROMPT_SECONDS_MAX
            load.wait_for_more()
        assert hosts.term() == term + 1
        assert load.failures() == []


@soak
def test_a_member_stays_after_its_removal_but_not_after_a_failure_of_its_disk(tmp_path):
    with Hosts(tmp_path, gunicorn(workers=1)) as hosts:
        leader = hosts.leader()
        removed = hosts.others(leader)[0]
        members = [leader.member(), removed.member()]
        hosts.administer(lambda one: one.leave(removed.address, PROMPT_SECONDS_MAX))
        wait_until(lambda: removed.request("GET", "/raft/readyz").status == 503)
        psutil.Process(members[0]).rlimit(psutil.RLIMIT_FSIZE, (1, 1))
        assert leader.try_call("write", "a").status in (503, 504)
        leader.member(other_than=members[0])
        leader.wait_ready()
        assert removed.member() == members[1]


SERVERS = {
    "gunicorn": gunicorn(workers=2),
    "uwsgi": uwsgi(workers=2),
    "uvicorn": uvicorn(workers=2),
    "one uvicorn": uvicorn(workers=1),
    "runserver": runserver(),
    "runserver --noreload": runserver("--noreload"),
    "flask --debug": flask_run("--debug"),
    "flask": flask_run(),
}


@pytest.mark.parametrize(
    ("name", "number"),
    [
        pytest.param(name, number, marks=() if (name, number) == ("flask", "SIGKILL") else soak)
        for name in SERVERS
        for number in ("SIGTERM", "SIGINT", "SIGQUIT", "SIGKILL")
        if number != "SIGQUIT" or name not in ("uwsgi", "uvicorn")  # these masters go on
    ],
)
def test_nothing_is_left_after_the_server_has_ended(tmp_path, name, number):
    with one_host(tmp_path, SERVERS[name], has_settings=False) as (host,):
        host.start()
        wait_until(lambda: host.request("GET", "/raft/healthz").status == 200)
        member = host.member()
        (socket_path,) = tmp_path.glob("raft-http/*/member.sock")  # in the default directory
        os.killpg(host.master, getattr(signal, number))
        wait_until(lambda: not host.is_running and list(host.processes()) in ([], [member]))
        assert idle_seconds_until(lambda: not is_running(member), [member]) < PROMPT_SECONDS_MAX
        assert not socket_path.exists()


@soak
@pytest.mark.parametrize("name", ["runserver", "flask --debug"])
def test_a_reloader_brings_new_code_to_the_member(tmp_path, name):
    with Hosts(tmp_path, SERVERS[name], size=1) as (host,):
        host.write("a")
        host.edit("shared.py", 'return "one"', 'return "two"')

        def has_reloaded():
            if "reloading" not in host.output():  # it may not have seen the old file yet
                (host.code / "shared.py").touch()
            return "reloading" in host.output()

        wait_until(has_reloaded)
        wait_for_release(host, "two")
        assert host.read() == ["a"]


@soak
def test_a_successor_waits_for_a_predecessor_that_is_slow_to_stop(tmp_path):
    with one_host(tmp_path, gunicorn(workers=1)) as (host,):
        job = "@node.job\ndef slow(lock):\n    print('job runs')\n    time.sleep(15)"
        host.edit("shared.py", NODE, f"{NODE}\n{job}")
        host.start()
        host.wait_ready()
        host.call("fill", 0, 200_000)
        host.wait_for_output("job runs")
        host.edit("shared.py", job, "")
        host.edit("shared.py", 'return "one"', 'return "two"')
        reload(host)
        wait_for_release(host, "two")
        assert host.call("get", "key/199999") is not None
        assert "did not start" not in host.output()


@soak
def test_a_child_that_a_job_has_forked_does_not_hide_the_members_end(tmp_path):
    with one_host(tmp_path, gunicorn(workers=1)) as (host,):
        job = (
            "@node.job(once=True)\ndef forks(lock):\n    if not os.path.exists('child'):\n"
            "        open('child', 'w').close()\n        if os.fork() == 0:\n"
            "            print('forked'); time.sleep(600)"
        )
        host.edit("shared.py", NODE, f"{NODE}\n{job}")
        host.start()
        host.wait_ready()
        host.wait_for_output("forked")
        member, child = sorted(host.members(), key=lambda pid: not psutil.Process(pid).children())
        kill(member)
        host.wait_for_output(STARTED, 2)
        kill(child)
        wait_until(lambda: not psutil.pid_exists(member), "the worker collects its exit status")


@pytest.mark.parametrize(
    "way", ["module", pytest.param("django", marks=soak), pytest.param("uvicorn", marks=soak)]
)
def test_the_members_lines_appear_once_where_the_application_logs(tmp_path, way):
    server = {
        "module": gunicorn(workers=2),
        "django": gunicorn(app=DJANGO, workers=2),
        "uvicorn": uvicorn("--log-config", "logging.json", workers=2),
    }[way]
    with one_host(tmp_path, server) as (host,):
        host.edit("shared.py", 'logging.getLogger("rafthttp").setLevel(logging.INFO)', "")
        method = (
            "@query\n    def log(self, text: str) -> None:\n"
            "        logging.getLogger('rafthttp.own').info('%s', text)\n"
            "        logging.getLogger('rafthttp.own').debug('hidden')"
        )
        host.edit("shared.py", "# more methods", method)
        configure = f"import logging.config\nlogging.config.dictConfig({LOGGING})\n"
        host.edit("flask_app.py", "app = Flask", f"{configure}app = Flask")
        host.edit("django_settings.py", "ROOT_URLCONF", f"LOGGING = {LOGGING}\nROOT_URLCONF")
        (host.code / "logging.json").write_text(json.dumps(LOGGING))
        host.start()
        host.wait_ready()
        workers, member, log = host.wait_for_workers(), host.member(), host.code / "log"
        wait_until(lambda: f"{member} n1: {STARTED}" in log.read_text())
        texts = [STARTED]
        for worker in workers * (way != "uvicorn"):  # whose workers answer queries themselves
            with paused(worker):
                texts.append(f"100% without {worker} {'x' * 500_000}")
                host.call("log", texts[-1])
                wait_until(lambda: f"rafthttp.own {member} {texts[-1]}" in log.read_text())
        host.stop()
        everything = log.read_text() + host.output()
        for text in (*texts, "its web server has ended"):
            assert everything.count(text) == 1
        assert "hidden" not in everything
