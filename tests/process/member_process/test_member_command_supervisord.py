"""A life of `rafthttp member` under supervisord, with releases behind a link."""

import shlex
import shutil
import subprocess
import sys
from contextlib import suppress
from dataclasses import replace
from xmlrpc.client import Fault, ServerProxy

import psutil
import pytest
from supervisor.xmlrpc import SupervisorTransport

from harness.hosts import DJANGO, Hosts, granian, gunicorn, is_running, kill, supervised, uvicorn
from harness.processes.program import Program
from harness.waiting import wait_until

CONFIGURATION = """
[supervisord]
nodaemon = true
logfile = /dev/null
logfile_maxbytes = 0
pidfile = %(here)s/supervisord.pid
[unix_http_server]
file = {socket}
[rpcinterface:supervisor]
supervisor.rpcinterface_factory = supervisor.rpcinterface:make_main_rpcinterface
[program:site]
command = {command}
directory = {current}
autorestart = true
stopasgroup = true
killasgroup = true
redirect_stderr = true
stdout_logfile = {log}
"""

MIGRATION = """
from django.core.cache import cache
from django.db import migrations

class Migration(migrations.Migration):
    operations = [migrations.RunPython(lambda *_: print("migration", cache.add("key", 1)))]
"""

SETTINGS = """
INSTALLED_APPS = ["shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "../db"}}
CACHES = {"default": {"BACKEND": "rafthttp.contrib.django.Cache"}}
"""

CURRENT = "{current}"
SERVERS = {
    "gunicorn": gunicorn("--chdir", CURRENT, app=DJANGO, workers=2),
    "uvicorn": uvicorn("--app-dir", CURRENT, "--timeout-worker-healthcheck", "60", workers=2),
    "granian": granian("--respawn-failed-workers", "--respawn-interval", "0"),
}


def make_releases(host):
    (host.code / "shop/migrations").mkdir(parents=True)
    (host.code / "shop/__init__.py").touch()
    (host.code / "shop/migrations/__init__.py").touch()
    (host.code / "shop/migrations/0001_initial.py").write_text(MIGRATION)
    host.edit("django_settings.py", "ROOT_URLCONF", f"{SETTINGS}ROOT_URLCONF")
    files = list(host.code.iterdir())
    for name in ("one", "two"):
        (release := host.code / name).mkdir()
        for file in files:
            (shutil.copytree if file.is_dir() else shutil.copy)(file, release / file.name)
        host.edit(f"{name}/shared.py", 'return "one"', f'return "{name}"')
        host.edit(
            f"{name}/shared.py", "Ledger.note_run, os.getpid()", f"Ledger.put, 'job', '{name}'"
        )
        host.edit(f"{name}/shared.py", "        self.writes.append(value)\n", "")
    for file in files:
        shutil.rmtree(file) if file.is_dir() else file.unlink()


@pytest.mark.parametrize(
    ("name", "listens"),
    [
        ("gunicorn", True),
        ("uvicorn", False),
        pytest.param("granian", True, marks=pytest.mark.soak),
        pytest.param("uvicorn", True, marks=pytest.mark.soak),
        pytest.param("gunicorn", False, marks=pytest.mark.soak),
    ],
)
def test_a_deployment_a_release_a_rollback_kills_and_a_stop(
    tmp_path, tmp_path_factory, name, listens
):
    server = SERVERS[name]
    if listens:
        migrate = (sys.executable, "manage.py", "migrate")
        leave = "cd .. && " * (name == "granian")  # it resolves the links in its working directory
        script = f"{shlex.join(migrate)} && {leave}exec {' '.join(server.command)}"
        server = replace(server, command=("sh", "-c", script))
    server, socket = supervised(server, listens=listens), tmp_path_factory.mktemp("s") / "s"
    with Hosts(tmp_path, server, size=1, starts=False, is_formed=False) as (host,):
        make_releases(host)
        host.variables |= {"JOB_SECONDS": "1", "HOME": str(tmp_path)}
        current, written = host.code / "current", []
        current.symlink_to("one")
        if name == "granian":
            host.variables["PYTHONPATH"] = f"{current}:{host.environment()['PYTHONPATH']}"
        command = shlex.join(word.replace(CURRENT, str(current)) for word in host.command_line())
        text = CONFIGURATION.format(socket=socket, command=command, current=current, log=host.log)
        (tmp_path / "supervisord.conf").write_text(text)
        words = [
            sys.executable,
            "-m",
            "supervisor.supervisord",
            "-c",
            tmp_path / "supervisord.conf",
        ]
        daemon = Program(words, cwd=tmp_path, env=host.environment(), stdout=subprocess.DEVNULL)
        transport = SupervisorTransport(serverurl=f"unix://{socket}")
        control = ServerProxy("http://localhost", transport).supervisor

        def serves(release):
            """Wait until views, member and jobs have a release. Nothing may be lost."""
            wait_until(lambda: host.try_call("release").text.strip() == f'"{release}"')
            wait_until(lambda: host.try_call("put", "job", "none").status == 200)
            wait_until(lambda: host.try_call("get", "job").text.strip() == f'"{release}"')
            text = f"{release} {len(written)}"
            if host.try_call("write", text).status == 200:
                written.append(text)
            found = wait_until(lambda: (reply := host.try_call("written")).status == 200 and reply)
            assert [one for one in found.value() if one in written] == written
            assert psutil.Process(host.member()).cwd() == str(host.code / release)

        def switch(release):
            member = host.member()
            current.unlink()
            current.symlink_to(release)
            control.signalProcess("site", "HUP")
            host.member(other_than=member)
            serves(release)

        def children(pid):
            helpers = ("member_process", "resource_tracker")
            lines = host.processes()
            found = [(one.pid, lines.get(one.pid)) for one in psutil.Process(pid).children()]
            return [pid for pid, line in found if line and not any(one in line for one in helpers)]

        def first():
            return control.getProcessInfo("site")["pid"]

        def worker():
            return wait_until(lambda: children(children(first())[0]))[0]

        try:
            serves("one")
            assert ("migration True" in host.output()) == listens
            switch("two")
            switch("one")
            for victim in (worker, host.member):
                kill(victim())
                serves("one")
            for victim in (lambda: children(first())[0], first):
                old = list(host.processes())
                kill(victim())
                wait_until(lambda old=old: not any(map(is_running, old)))
                serves("one")
            assert len(written) >= 5
            control.stopProcess("site")
            assert host.processes() == {}
        finally:
            with suppress(OSError, Fault):
                transport.close()
            daemon.shut_down()
