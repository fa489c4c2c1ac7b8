"""A member that has stopped itself is started again, and says how far its replay is."""

import re

import pytest

from harness.hosts import Hosts, gunicorn, kill, supervised, uvicorn
from harness.hosts.checkpoints import last_checkpoint
from harness.hosts.host import NO_ANSWER, NOT_SENT
from harness.waiting import wait_until

NODE = "node = Node(Ledger)"
APPEND = "        self.writes.append(text)\n"
FULL_DISK = """
import rafthttp.node.member_process.member
from rafthttp.raft import SqliteStore
rafthttp.node.member_process.member.RESTART_PAUSES = (0.01, 30.0)

def unless_full(name, function):
    def call(*arguments, **options):
        if os.path.exists(name):
            raise rafthttp.StorageError(f"no space left: {name}")
        return function(*arguments, **options)
    return call

SqliteStore.write = unless_full("no-write", SqliteStore.write)
SqliteStore.open = unless_full("no-open", SqliteStore.open)
"""


@pytest.fixture
def host(tmp_path, server):
    with Hosts(tmp_path, server, size=1, starts=False) as (only,):
        (only.code / "manage.py").unlink()
        yield only


def fill_disk(host, *names):
    host.edit("shared.py", NODE, FULL_DISK + NODE)
    host.start()
    host.wait_ready()
    host.wait_for_workers()
    host.write("a")
    for name in names:
        (host.code / name).touch()
    assert host.try_call("write", "refused").status in (503, 504)


@pytest.mark.parametrize(
    ("server", "stops"),
    [(supervised(gunicorn(workers=1)), 6), (gunicorn(workers=1), 3)],
    ids=["supervised", "automatic"],
)
def test_a_member_returns_once_its_disk_has_room_and_its_server_stays(host, stops):
    fill_disk(host, "no-write")
    workers = host.workers()
    for number in range(stops):
        host.wait_for_output("has stopped itself, and is started again", number + 1)
    pauses = re.findall(r"is started again in (\S+) s", host.output())
    assert pauses[:3] == ["0.01", "0.02", "0.04"]
    (host.code / "no-open").touch()
    host.wait_for_output("no space left: no-open")
    (host.code / "no-write").unlink()
    (host.code / "no-open").unlink()
    host.wait_ready()
    assert (host.write("b"), host.read(), host.workers()) == (1, ["a", "b"], workers)


@pytest.mark.parametrize("server", [uvicorn(workers=2)])
def test_an_asgi_worker_that_begins_between_two_attempts_waits_for_the_member(host):
    fill_disk(host, "no-open", "no-write")
    host.wait_for_output("this worker has no member, and tries again", 2)
    kill(host.workers()[0])
    host.wait_for_output("this worker has no member, and tries again", 3)
    (host.code / "no-write").unlink()
    (host.code / "no-open").unlink()
    host.wait_for_output("Application startup complete", 3)
    host.wait_ready()
    assert "startup failed" not in host.output()


@pytest.mark.parametrize(
    "server",
    [supervised(gunicorn(workers=1), listens=True), gunicorn(workers=1), uvicorn(workers=1)],
    ids=["own port", "WSGI", "ASGI"],
)
def test_probes_and_log_say_how_far_a_long_replay_is(host):
    host.edit("shared.py", APPEND, f"        time.sleep(0.2 * os.path.exists('slow'))\n{APPEND}")
    host.start()
    host.wait_ready()
    for number in range(300):
        host.write(str(number))
    wait_until(lambda: last_checkpoint(host) > 300)
    (host.code / "slow").touch()
    kill(host.member())

    def shows_progress(port):
        answer = host.request("GET", "/raft/readyz", port=port)
        assert answer.status in (503, NOT_SENT, NO_ANSWER)  # the member's own port closes with it
        assert "never started" not in answer.text
        return re.search(r"is starting: it has replayed [1-9]\d? % of its log", answer.text)

    wait_until(lambda: shows_progress(host.port))
    wait_until(lambda: shows_progress(host.app_port))
    host.wait_for_output("rafthttp.node: n1 is starting: it has replayed")
    (host.code / "slow").unlink()
    host.wait_ready()
    assert len(host.read()) == 300
