"""A worker starts the member of its host, whatever the application does when it is imported."""

import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from harness.hosts import DJANGO, Hosts, Server, gunicorn, kill, single, uvicorn
from harness.servers.error_ids import details
from harness.waiting import TIMEOUT_SECONDS, wait_until

pytestmark = pytest.mark.usefixtures("real_starts")

NODE = "node = Node(Ledger)"
STARTED = "the member runs in process"
IN_MEMBER = "from rafthttp.host.host import Host\nif Host.is_member_process:\n    "

SCRIPT = """
import os, sys
from flask import Flask
from rafthttp import Client, Node, StateMachine, command
from dataclasses import dataclass

class Full(Exception):
    pass

@dataclass
class Seat:
    name: str

class Seats(StateMachine):
    @command
    def book(self, seat: Seat) -> Seat:
        if not seat.name:
            raise Full("no")
        return seat

node = Node(Seats)
client = Client(node)
app = Flask(__name__)
app.wsgi_app = node.wsgi(app.wsgi_app)

@app.get("/")
def book():
    try:
        client.call(Seats.book, Seat(""))
    except Full:
        return [client.call(Seats.book, Seat("A1")) == Seat("A1")]

if __name__ == "__main__":
    app.run(port=int(sys.argv[1]))
"""

DJANGO_JOB = """
from django.db import connection
from shared import Ledger, node
import os, threaded

def work(lock, due):
    from django.contrib.contenttypes.models import ContentType
    ContentType.objects.count()
    kept.append(connection.connection)
    threaded.client.call(Ledger.write, f"{sum(map(is_open, kept))} open")

def is_open(one):
    try:
        return one.total_changes >= 0
    except Exception:
        return False

kept = []
"""


def one_host(tmp_path, server, **options):
    return Hosts(tmp_path, server, size=1, starts=False, **options)


def in_member(host, code):
    """Let the member process run some lines when it imports the node."""
    host.edit("shared.py", NODE, f"{IN_MEMBER}{code}\n{NODE}")


def wait_for_probe(host, text):
    def has_text():
        status, answer = host.request("GET", "/raft/readyz")
        logged = details(answer, host.output())
        return status == 503 and text in logged and logged

    return wait_until(has_text, f"the probe says {text!r}")


def test_ten_workers_at_once_start_one_member(tmp_path):
    with one_host(tmp_path, gunicorn("--preload", workers=10)) as (host,):
        in_member(host, "import sys; print('member imports', 'flask' in sys.modules)")
        host.start()
        wait_until(lambda: len(host.workers()) == 10)
        with ThreadPoolExecutor(20) as pool:
            list(pool.map(lambda _: host.request("POST", "/block/0.1"), range(20)))
        host.wait_ready()
        assert host.write("a") == 0
        assert host.output().count("member imports") == 1
        assert "member imports False" in host.output()


def test_a_wsgi_worker_names_the_line_of_a_failed_import_and_tries_again(tmp_path):
    with one_host(tmp_path, gunicorn(workers=2)) as (host,):
        in_member(host, "import missing_module")
        line = (host.code / "shared.py").read_text().partition("import missing")[0].count("\n") + 1
        host.start()
        assert f"shared.py, line {line}" in wait_for_probe(host, "No module named 'missing_module'")
        host.edit("shared.py", "import missing_module", "pass")
        host.wait_ready()


@pytest.mark.parametrize(
    ("code", "reason"),
    [
        ("os.kill(os.getpid(), 9)", "ended 3 times while it started"),
        pytest.param(
            "import signal; signal.alarm(1); time.sleep(600)",
            "its imports took more than 60 s (",
            marks=pytest.mark.soak,
        ),
        pytest.param(
            "os.environ['RAFTHTTP_ID'] = 'other'", "other settings", marks=pytest.mark.soak
        ),
    ],
)
def test_an_asgi_server_does_not_start_without_its_member(tmp_path, code, reason):
    with one_host(tmp_path, uvicorn(workers=1), has_settings=False) as (host,):
        in_member(host, f"print('member imports'); {code}")
        host.start()
        assert host.process.wait(TIMEOUT_SECONDS) != 0
        assert reason in host.output()
        assert host.output().count("member imports") <= 3


@pytest.mark.soak
@pytest.mark.parametrize("is_replacement", [False, True])
@pytest.mark.parametrize("victim", ["os.getpid()", "os.getppid()"])
@pytest.mark.parametrize(
    "step",
    ["__init__", "_greet_predecessor", "_occupy", "_start_node", "_report_start", "_welcome"],
)
def test_a_kill_at_any_step_of_a_start_ends_with_one_member(tmp_path, step, victim, is_replacement):
    code = f"""from rafthttp.node.member_process.automatic import AutomaticMember
    def step(*arguments, original=AutomaticMember.{step}, **keywords):
        if os.path.exists("armed"):
            os.remove("armed")
            os.kill({victim}, 9)
        return original(*arguments, **keywords)
    AutomaticMember.{step} = step"""
    with one_host(tmp_path, gunicorn(workers=2)) as (host,):
        if is_replacement:
            host.start()
            host.wait_ready()
            host.write("a")
        in_member(host, code)
        host.edit("shared.py", 'return "one"', 'return "two"')
        (host.code / "armed").touch()
        host.send(signal.SIGHUP) if is_replacement else host.start()
        wait_until(lambda: host.try_call("release").text.strip() == '"two"')
        assert not (host.code / "armed").exists()
        host.member()
        assert host.read() == ["a"] * is_replacement


def test_the_classes_of_a_script_stay_the_same_and_its_server_needs_the_guard(tmp_path):
    server = Server((sys.executable, "script.py", "{port}"), 0, stop_signal=signal.SIGINT)
    with one_host(tmp_path, server, has_settings=False) as (host,):
        (host.code / "script.py").write_text(SCRIPT)
        host.start()
        wait_until(lambda: host.request("GET", "/raft/healthz").status == 200)
        assert host.request("GET", "/").value() == [True]
        host.stop()
        host.edit("script.py", 'if __name__ == "__main__":\n    ', "")
        host.start()
        wait_for_probe(host, 'under `if __name__ == "__main__":`')
        assert len(host.members()) <= 1


def test_an_application_may_monkey_patch_at_import(tmp_path):
    patch = "from gevent import monkey; monkey.patch_all()"
    with one_host(tmp_path, gunicorn("-k", "gevent", "--preload", workers=1)) as (host,):
        host.edit("shared.py", "import ctypes", f"{patch}\nimport ctypes")
        host.start()
        host.wait_ready()
        host.write("a")
        kill(member := host.member())
        host.member(other_than=member)
        host.wait_ready()
        assert host.read() == ["a"]


def test_a_job_of_djangos_views_runs_after_a_probe_and_its_connections_are_closed(tmp_path):
    with one_host(tmp_path, gunicorn(app=DJANGO, workers=1)) as (host,):
        settings = (
            "INSTALLED_APPS = ['django.contrib.contenttypes']\n"
            "DATABASES = {'default': {'ENGINE': 'django.db.backends.sqlite3', 'NAME': 'db'}}\n"
        )
        host.edit("django_settings.py", "ROOT_URLCONF", f"{settings}ROOT_URLCONF")
        (host.code / "work.py").write_text(DJANGO_JOB)
        declaration = "import shared, work\nshared.node.job(every=1)(work.work)\n"
        host.edit("django_urls.py", "urlpatterns", f"{declaration}urlpatterns")
        assert host.run("manage.py", "migrate").returncode == 0
        host.start()
        host.wait_ready()
        wait_until(lambda: len(host.read()) >= 2)
        assert set(host.read()) == {"1 open"}
        assert host.output().count(STARTED) == 1


@pytest.mark.soak
def test_a_job_that_a_view_imports_late_runs_and_one_of_a_factory_is_reported(tmp_path):
    with one_host(tmp_path, gunicorn(app="flask_app:create()", workers=1)) as (host,):
        (host.code / "late.py").write_text(
            "from shared import Ledger, node\n@node.job(once=True)\n"
            "async def late(lock):\n    await node.call(Ledger.write, 'late')\n"
        )
        code = (
            "def create():\n    import shared\n    shared.node.job(name='made')(lambda lock: 0)\n"
            "    return app\n@app.get('/late')\ndef view():\n    import late\n    return []\n"
        )
        host.edit("flask_app.py", '@app.get("/count")', f'{code}@app.get("/count")')
        host.start()
        host.wait_ready()
        host.wait_for_output("no import declares them in the member process: made")
        host.request("GET", "/late").value()
        wait_until(lambda: "late" in host.try_call("written").text)


@pytest.mark.soak
def test_the_import_may_call_the_client_and_start_a_thread_that_never_ends(tmp_path):
    with one_host(tmp_path, gunicorn(workers=1)) as (host,):
        code = (
            "try:\n    rafthttp.Client(node, timeout=0.3).call(Ledger.count)\n"
            "except rafthttp.RaftError:\n    pass\n"
            f"{IN_MEMBER}import threading; threading.Thread(target=time.sleep, args=[600]).start()"
        )
        host.edit("shared.py", NODE, f"{NODE}\n{code}")
        host.start()
        host.wait_ready()
        assert host.write("a") == 0


@pytest.mark.parametrize(
    ("first", "reason"),
    [(gunicorn(workers=1), "give it a data directory of its own"), (single(), "without workers")],
    ids=["member", "single process"],
)
def test_a_second_server_on_a_data_directory_is_refused(tmp_path, first, reason):
    with (
        Hosts(tmp_path / "a", first, size=1) as (owner,),
        one_host(tmp_path / "b", gunicorn(workers=1)) as (second,),
    ):
        members = owner.members()
        second.variables["RAFTHTTP_DATA_DIR"] = str(owner.data_dir)
        second.start()
        wait_until(lambda: second.request("GET", "/process") and reason in second.output())
        assert second.request("GET", "/raft/readyz").status == 503
        assert owner.write("a") == 0
        assert owner.members() == members


def test_a_reload_follows_the_link_to_a_new_release(tmp_path):
    with one_host(tmp_path, gunicorn("--chdir", "current", workers=1)) as (host,):
        for name in ("one", "two"):
            (host.code / name).mkdir()
            for file in host.code.glob("*.py"):
                text = file.read_text().replace('return "one"', f'return "{name}"')
                (host.code / name / file.name).write_text(text)
        current = Path(host.code, "current")
        current.symlink_to("one")
        host.server = gunicorn("--chdir", str(current), workers=1)
        host.variables["RAFTHTTP_DATA_DIR"] = f"../../{host.id}"
        host.start()
        host.wait_ready()
        host.write("a")
        current.unlink()
        current.symlink_to("two")
        host.send(signal.SIGHUP)
        wait_until(lambda: host.try_call("release").text.strip() == '"two"')
        assert host.read() == ["a"]
