"""`Client(node)` in the workers of gunicorn, in Celery, in Django's commands and in scripts."""

import sys

from harness.hosts import DJANGO, Hosts, gunicorn, kill, paused
from harness.processes.program import Program
from harness.waiting import wait_until

SCRIPT = "import threaded; print(threaded.call('count', b''))"

PATCHED = """
from gevent import monkey; monkey.patch_all()
from flask_app import app, node
print(app.test_client().post("/call/write", data='["a"]').json)
with node:
    print(app.test_client().post("/hold/0").status_code, app.test_client().get("/count").json)
print(app.test_client().get("/raft/healthz").status_code)
"""

TASKS = """
from celery import Celery
from shared import Ledger
from threaded import client

app = Celery(broker="filesystem://")
app.conf.broker_transport_options = {"data_folder_in": "queue", "data_folder_out": "queue"}
client.call(Ledger.write, "import")  # the parent has a session before it forks

@app.task
def write(text):
    with client.lock("one"):
        client.call(Ledger.write, text)
"""


def test_celery_commands_and_scripts_use_the_member_of_their_host_and_start_none(tmp_path):
    server = gunicorn("-k", "gevent", app=DJANGO, workers=1)
    with Hosts(tmp_path, server, size=1, has_settings=False, starts=False) as (host,):
        assert "Start it with `rafthttp member" in host.run("-c", SCRIPT).stderr
        assert not host.processes()
        host.start()
        wait_until(lambda: host.request("GET", "/process").status == 200)
        assert host.write("first") == 0  # the member is still starting
        assert host.run("manage.py", "shell", "-v0", "-c", SCRIPT).stdout == "1\n"
        (host.code / "tasks.py").write_text(TASKS)
        (host.code / "queue").mkdir()
        sent = host.run("-c", "import tasks; [tasks.write.delay(str(n)) for n in range(6)]")
        assert sent.returncode == 0, sent.stderr
        command = [
            "-m",
            "celery",
            "-A",
            "tasks",
            "worker",
            "-c",
            "2",
            "--without-mingle",
            "--without-gossip",
        ]
        with Program([sys.executable, *command], cwd=host.code, env=host.environment()) as celery:
            try:
                wait_until(lambda: len(host.read()) == 9)
            finally:
                celery.shut_down()
        assert sorted(host.read()) == [*"012345", "first", "import", "import"]
        kill(host.member())
        assert host.write("again") == 9  # the default directory has kept the state


def test_the_test_client_of_flask_works_in_a_process_that_gevent_has_patched(tmp_path):
    with Hosts(tmp_path, gunicorn(), size=1, has_settings=False, starts=False) as (host,):
        done = host.run("-c", PATCHED)
        assert (done.returncode, done.stdout) == (0, "0\n200 0\n200\n"), done.stderr
        assert "Traceback" not in done.stderr


def test_a_worker_says_why_its_member_cannot_start(tmp_path):
    with Hosts(tmp_path, gunicorn(workers=1), size=1, has_settings=False, starts=False) as (host,):
        failing = "import sys\nif 'gunicorn' not in sys.modules: raise OSError('no licence')\n"
        host.edit("shared.py", "node = Node(", failing + "node = Node(")
        host.edit("threaded.py", "Client(node)", "Client(node, timeout=600)")
        host.start()
        wait_until(lambda: host.request("GET", "/process").status == 200)
        assert host.try_call("write", "a").status == 503
        host.wait_for_output("no licence")


def test_a_worker_asks_other_hosts_only_while_its_own_member_is_away(tmp_path):
    with Hosts(tmp_path, gunicorn(workers=1), starts=False) as hosts:
        for host in hosts:
            host.edit("shared.py", 'return "one"', "return str(os.getpid())")
            host.start()
        for host in hosts:
            host.wait_ready()
        leader = hosts.leader()
        follower, idle = hosts.others(leader)
        member = follower.member()
        wait_until(lambda: follower.call("release") == str(member))
        with paused(member):
            assert follower.write("a") == 0
            assert follower.call("release") != str(member)
        wait_until(lambda: follower.call("release") == str(member))
        kill(member)
        assert follower.write("b") == 1
        member = follower.member(other_than=member)
        # The only worker may refuse calls until the leader has reached the new member through it.
        wait_until(lambda: follower.try_call("release").text.strip() == f'"{member}"')
        # This host has sent no call yet, and the leader's host now accepts no connection.
        with paused(*leader.workers()):
            assert idle.write("c") == 2
