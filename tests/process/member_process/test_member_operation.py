"""The member process under an operator: log files, signals, mistyped settings and edits."""

import os
import signal

import pytest

from harness.hosts import DJANGO, Hosts, gunicorn, is_running, kill
from harness.waiting import wait_until

NODE = "node = Node(Ledger)"
soak = pytest.mark.soak

CHILDREN = """@query
    def children(self) -> list[int]:
        import signal, subprocess
        if (child := os.fork()) == 0:
            os.kill(os.getpid(), signal.SIGUSR1)
            os._exit(0)
        forked = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        if (child := os.fork()) == 0:  # as `Pool.terminate` ends it
            os.kill(os.getpid(), signal.SIGTERM)
            os._exit(0)
        ended = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        assert node.in_member_process
        return [ended, forked, subprocess.call(["sh", "-c", "kill -USR1 $$"])]"""

FACTORY = """
from flask import Flask, current_app
from shared import node

def create_app():
    return node.wsgi(Flask(__name__))

@node.job(once=True)
def report(lock):
    with create_app().app_context():
        print("the job has", current_app.name, node.state.count(), flush=True)
"""


def one_host(tmp_path, server, **options):
    return Hosts(tmp_path, server, size=1, starts=False, **options)


def test_the_servers_signals_spare_the_member_but_not_its_children(tmp_path):
    with one_host(tmp_path, gunicorn(workers=1)) as (host,):
        host.edit("shared.py", "# more methods", CHILDREN)
        host.start()
        host.wait_ready()
        member = host.member()
        for name in ("HUP", "USR1", "USR2", "TTIN", "TTOU", "WINCH"):
            os.kill(member, getattr(signal, f"SIG{name}"))
        assert host.call("children") == [-signal.SIGTERM, -signal.SIGUSR1, -signal.SIGUSR1]
        assert host.member() == member
        refused = host.run("-m", "rafthttp", "inspect", str(host.data_dir))
        assert f"in use by process {member}. Stop the web server" in refused.stderr


@pytest.mark.parametrize(
    ("setting", "app"),
    [
        ("SECRET_FILE", {}),
        pytest.param("SECRET_FILE", {"app": DJANGO}, marks=soak),
        pytest.param("TLS_CA", {}, marks=soak),
        pytest.param("ID", {}, marks=soak),
    ],
)
def test_a_mistyped_setting_leaves_the_member_and_reaches_the_error_log(tmp_path, setting, app):
    server = gunicorn("-c", "conf.py", "--error-logfile", "errors", workers=1, **app)
    with one_host(tmp_path, server) as (host,):
        host.edit("shared.py", NODE, f"logging.root.handlers.clear()\n{NODE}")
        (host.code / "conf.py").touch()
        host.start()
        host.wait_ready()
        member, errors = host.member(), host.code / "errors"
        wait_until(lambda: "the member runs in process" in errors.read_text())
        (host.code / "conf.py").write_text(f"raw_env = ['RAFTHTTP_{setting}=mistyped']")
        host.send(signal.SIGHUP)
        cause = "mistyped" if setting == "ID" else f"RAFTHTTP_{setting}): No such file"
        wait_until(lambda: host.request("GET", "/process") and cause in errors.read_text())
        host.wait_ready()
        if setting == "ID":  # the worker now means another member
            assert host.try_call("write", "a").status == 503
            wait_until(lambda: "This node has the id mistyped" in errors.read_text())
        elif setting != "TLS_CA":  # a client needs that file itself
            assert host.write("a") == 0
        assert host.member() == member
        for text in ("the member runs in process", "the member keeps its old code"):
            wait_until(lambda text=text: text in errors.read_text())
            assert (errors.read_text().count(text), host.output().count(text)) == (1, 0)


def test_django_may_need_what_its_wsgi_module_does_first(tmp_path):
    with one_host(tmp_path, gunicorn(app=DJANGO, workers=1)) as (host,):
        driver = "import os, sys\nsys.modules['driver'] = os\n"
        entry = host.code / "django_app.py"
        entry.write_text(driver + entry.read_text())
        (host.code / "shop.py").write_text("import driver")
        host.edit("django_settings.py", "ROOT_URLCONF", "INSTALLED_APPS = ['shop']\nROOT_URLCONF")
        host.start()
        host.wait_ready()
        assert host.write("a") == 0


@soak
def test_a_member_that_cannot_wake_a_worker_stays_until_one_has_new_code(tmp_path):
    with one_host(tmp_path, gunicorn(workers=1), has_settings=False) as (host,):
        host.start()
        wait_until(lambda: host.request("GET", "/raft/healthz").status == 200)
        member = host.member()
        host.edit("shared.py", 'return "one"', 'return "two"')
        kill(*host.workers())
        wait_until(host.workers)
        assert is_running(member)
        wait_until(lambda: host.try_call("release").text.strip() == '"two"')


@soak
def test_a_job_gets_its_context_from_a_flask_factory(tmp_path):
    with one_host(tmp_path, gunicorn(app="factory:create_app()", workers=1)) as (host,):
        (host.code / "factory.py").write_text(FACTORY)
        host.start()
        host.wait_ready()
        host.wait_for_output("the job has factory 0")
