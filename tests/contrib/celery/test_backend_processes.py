"""Results and chords with three members, while a leader or a worker is killed."""

import os
import signal
import subprocess
import sys
from functools import partial

import celery
import pytest

from harness.processes.program import Program
from harness.queues.celery_results import app_with
from harness.servers.processes import serve_cluster
from harness.waiting import TIMEOUT_SECONDS

pytestmark = pytest.mark.slow

GREEN_WAITERS = """
from gevent import monkey; monkey.patch_all()
import sys, celery, gevent
app = celery.Celery(broker="memory://", backend=sys.argv[1])
started = []
def wait(number):
    return app.AsyncResult(str(number % 5)).get(interval=3600, on_message=started.append)
waiters = [gevent.spawn(wait, number) for number in range(200)]
while len(started) < 200:
    gevent.sleep(0.01)
print("waiting", flush=True)
print(sum(one.get() for one in waiters))
"""

DYING_SITE = """
import os, pathlib, signal, celery, rafthttp.contrib.celery
app = celery.Celery(broker=os.environ["URL"], backend=os.environ["URL"])
app.conf.task_acks_late = True

@app.task(name="double")
def double(number):
    return 2 * number

@app.task(name="total")
def total(numbers):
    return sum(numbers)

@celery.signals.before_task_publish.connect
def die_once(**_):
    if not (died := pathlib.Path("died")).exists():
        died.touch()
        os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    with serve_cluster(tmp_path) as cluster:
        monkeypatch.setenv("RAFTHTTP_SECRET_FILE", str(cluster.secret_file))
        cluster.start_all()
        yield cluster


def url_of(nodes):
    return "rafthttp://" + ",".join(node.address for node in nodes)


@pytest.mark.wide
def test_greenlets_get_their_results_after_their_member_the_leader_was_killed(cluster):
    leader = cluster.leader()
    url = url_of(sorted(cluster.nodes, key=lambda node: node is not leader))
    backend = app_with(url).backend
    for number in range(5):
        backend.mark_as_started(str(number))
    line = [sys.executable, "-c", GREEN_WAITERS, url]
    with Program(line, stdout=subprocess.PIPE, text=True) as waiters:
        assert waiters.stdout.readline() == "waiting\n"
        leader.kill()
        for number in range(5):
            backend.mark_as_done(str(number), number)
        assert waiters.communicate(timeout=TIMEOUT_SECONDS)[0] == "400\n"


@pytest.mark.wide
def test_a_chord_ends_although_its_worker_dies_as_it_sends_the_callback(cluster, tmp_path):
    url = url_of(cluster.nodes)
    (tmp_path / "site_app.py").write_text(DYING_SITE)
    line = [sys.executable, "-m", "celery", "-A", "site_app", "worker", "-P", "solo"]
    line += ["--without-mingle", "--without-gossip"]
    with app_with(url, broker_url=url) as app:
        header = celery.group([app.signature("double", [one]) for one in range(5)], app=app)
        result = celery.chord(header, app.signature("total"), app=app).delay()
        start = partial(Program, line, cwd=tmp_path, env=os.environ | {"URL": url})
        with start() as first:
            assert first.wait(TIMEOUT_SECONDS) == -signal.SIGKILL
        with start():
            assert result.get(timeout=TIMEOUT_SECONDS) == 20
