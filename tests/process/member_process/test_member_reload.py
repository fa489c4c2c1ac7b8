"""A reload is tried before the old member stops, and its caller learns the outcome."""

import os
import shutil
import signal
import sys
from dataclasses import replace

import pytest

from harness.hosts import Hosts, Server, gunicorn, supervised, uvicorn
from harness.releases.library import PREVIOUS, build
from harness.waiting import wait_until
from rafthttp.host.place.processes import Reaction, reaction_to

NODE = "node = Node(Ledger)"
STARTED = "the member runs in process"
FIELD = "    job_pids: list[int]\n"
APPEND = "        self.writes.append(text)\n"
STRICTER = f"        if len(text) > 3:\n            raise ValueError('too long')\n{APPEND}"
SAME_RULES = "    version = 2\n    oldest = 1\n"
UNFIT = {
    "a renamed field": ("    pids: list[int]\n", "job_pids"),
    "another type": ("    job_pids: dict[str, int]\n", "job_pids"),
    "a default that varies": (f"{FIELD}    since: float = time.time()\n", "Ledger.since"),
}


@pytest.fixture
def host(tmp_path):
    with Hosts(tmp_path, supervised(gunicorn(workers=1)), size=1, starts=False) as (only,):
        (only.code / "manage.py").unlink()
        yield only


def reload(host):
    return host.run("-m", "rafthttp", "reload", str(host.master))


def start_and_write(host, server=None):
    host.start(server)
    host.wait_ready()
    host.write("a long text")
    return host.member(), host.workers()


def test_code_that_was_changed_in_place_and_does_not_fit_ends_nothing(host):
    processes = start_and_write(host)
    for name, (changed, cause) in UNFIT.items():
        host.edit("shared.py", FIELD, changed)
        refused = reload(host)
        assert (refused.returncode, cause in refused.stderr) == (1, True), refused.stderr
        assert "the member keeps its old code" in refused.stderr
        assert "Put the old files or link back" in refused.stderr
        assert (host.member(), host.workers()) == processes
        host.write(name)
        host.edit("shared.py", changed, FIELD)
    host.edit("shared.py", APPEND, STRICTER)
    host.edit("shared.py", 'return "one"', 'return "two"')
    assert reload(host).returncode == 0
    host.wait_for_output("Worker exiting")
    host.wait_ready()
    assert (host.call("release"), host.read()) == ("two", ["a long text", *UNFIT])


def test_an_edited_command_is_refused_beside_other_members_until_it_has_its_version(tmp_path):
    with Hosts(tmp_path, supervised(gunicorn(workers=1)), size=2, starts=False) as hosts:
        for host in hosts:
            (host.code / "manage.py").unlink()
        hosts.start()
        host = hosts[0]
        host.write("ann")
        processes = host.member(), host.workers()
        host.edit("shared.py", APPEND, "        self.writes += [text]\n")

        refused = reload(host)

        assert refused.returncode == 1
        assert "the code of the command Ledger.write() has changed" in refused.stderr
        assert (host.member(), host.workers()) == processes
        host.edit("shared.py", FIELD, FIELD + SAME_RULES)
        assert reload(host).returncode == 0
        host.wait_ready()
        assert host.read() == ["ann"]


def test_a_refused_reload_advises_to_roll_back_before_it_advises_to_delete_the_data(host):
    start_and_write(host)
    host.edit("shared.py", FIELD, "    pids: list[int]\n")
    refusal = reload(host).stderr
    assert refusal.index("Put the old files or link back") < refusal.index("To begin anew")
    assert refusal.rstrip().endswith("This deletes all data")


def test_a_release_behind_a_link_that_does_not_fit_leaves_the_member_running(host, tmp_path):
    link = tmp_path / "current"
    link.symlink_to(host.code)
    processes = start_and_write(host, supervised(gunicorn(workers=1), "--chdir", str(link)))
    module = shutil.copytree(host.code, tmp_path / "next") / "shared.py"
    module.write_text(module.read_text().replace(FIELD, ""))
    link.unlink()
    link.symlink_to(module.parent)
    host.send(signal.SIGHUP)
    host.wait_for_output("HUP was not passed on")
    assert ((host.member(), host.workers()), host.read()) == (processes, ["a long text"])


def test_a_member_that_a_worker_has_started_stays_if_the_new_code_does_not_fit(host):
    member, _ = start_and_write(host, gunicorn(workers=1))
    host.edit("shared.py", FIELD, "")
    host.send(signal.SIGHUP)
    host.wait_for_output("Worker exiting")
    host.wait_ready()
    host.wait_for_output("the member keeps its old code")
    assert (host.member(), host.read()) == (member, ["a long text"])


def test_the_code_is_also_tried_on_a_member_of_the_previous_release(host):
    new_library = host.server.library.source
    earlier = replace(host.server, library=build(PREVIOUS))
    member, _ = start_and_write(host, earlier)
    (host.code / "rafthttp").symlink_to(new_library / "rafthttp")
    host.edit("shared.py", FIELD, "    pids: list[int]\n")
    host.send(signal.SIGHUP)
    host.wait_for_output("HUP was not passed on")
    assert host.member() == member
    host.edit("shared.py", "    pids: list[int]\n", FIELD)
    host.send(signal.SIGHUP)
    host.wait_for_output("Worker exiting")
    host.member(other_than=member)
    host.wait_ready()
    assert host.read() == ["a long text"]


NO_ROOM_FOR_SNAPSHOTS = """
from rafthttp.raft import FileSnapshotStore
def refuse(*arguments, **options):
    raise rafthttp.StorageError("no space left on device")
FileSnapshotStore.create = refuse
"""


def test_the_replay_is_tried_if_the_old_member_can_take_no_snapshot(host):
    host.edit("shared.py", NODE, NODE + NO_ROOM_FOR_SNAPSHOTS)
    processes = start_and_write(host)
    host.edit("shared.py", APPEND, STRICTER)
    refused = reload(host)
    assert "keeps its old code" in refused.stderr
    assert "the code of the command Ledger.write() has changed" in refused.stderr
    host.edit("shared.py", FIELD, FIELD + SAME_RULES)
    refused = reload(host)
    assert "keeps its old code" in refused.stderr
    assert "the replay of the log differs" in refused.stderr
    assert (host.member(), host.workers()) == processes
    host.edit("shared.py", STRICTER, APPEND)
    assert reload(host).returncode == 0


def test_the_server_outlasts_new_code_that_fails_after_the_old_member_has_stopped(host):
    start_and_write(host)
    failing = f"{NODE}\nnode.start = lambda: 1 / 0"
    host.edit("shared.py", NODE, failing)
    assert "the old member has stopped, and the new code has failed" in reload(host).stderr
    host.wait_for_output("Starting another one in 2 s")
    assert "keeps its old code:" not in host.output()
    host.edit("shared.py", failing, NODE)
    assert reload(host).returncode == 0
    host.wait_for_output("Worker exiting")
    host.wait_ready()
    assert host.read() == ["a long text"]


SLOW_SERVER = """
import os, signal, time
print("imports", flush=True)
while not os.path.exists("imported"):
    time.sleep(0.02)
signal.signal(signal.SIGHUP, lambda *_: print("got HUP", flush=True))
time.sleep(600)
"""


def test_a_hup_just_after_the_start_ends_neither_the_supervisor_nor_its_command(host):
    host.start(supervised(Server((sys.executable, "-c", SLOW_SERVER), 0)))
    wait_until(lambda: reaction_to(host.master, signal.SIGHUP) is Reaction.HANDLES)
    host.send(signal.SIGHUP)
    host.wait_for_output("imports")
    host.wait_for_output(STARTED, 2)
    early = reload(host)
    assert (early.returncode, "HUP would end it" in early.stderr) == (1, True)
    (host.code / "imported").touch()
    host.wait_for_output("got HUP")
    assert host.is_running


def test_a_reload_that_ends_the_server_is_no_success(host):
    start_and_write(host)
    host.wait_for_workers()
    host.edit("flask_app.py", "import threaded", "import missing")
    ended = reload(host)
    assert (ended.returncode, "has ended during the reload" in ended.stderr) == (4, True)


IMPATIENT_SUPERVISOR = """
from rafthttp import cli
from rafthttp.node.supervision import supervisor
supervisor._NEW_WORKER_SECONDS = 8
cli.main()
"""
FAILING_LATE = "\nimport time\ntime.sleep(4)\nraise KeyError\n"


def test_a_reload_is_no_success_if_the_server_keeps_old_workers(host):
    server = supervised(uvicorn("--timeout-worker-healthcheck", "600", workers=2))
    words = (sys.executable, "-c", IMPATIENT_SUPERVISOR, *server.command[3:])
    start_and_write(host, replace(server, command=words))
    host.wait_for_workers()
    with (host.code / "fastapi_app.py").open("a") as module:
        module.write(FAILING_LATE)
    failed = reload(host)
    assert (failed.returncode, "has not given it to its workers" in failed.stderr) == (1, True)


def test_a_reload_is_no_success_if_new_workers_have_preloaded_code(host):
    server = supervised(gunicorn("--preload", workers=1))
    words = (sys.executable, "-c", IMPATIENT_SUPERVISOR, *server.command[3:])
    start_and_write(host, replace(server, command=words))
    host.send(signal.SIGHUP)
    host.wait_for_output("Worker exiting")
    host.write("b")
    host.wait_for_output("has not given it to its workers")


@pytest.mark.parametrize(
    ("wrapper", "cause"),
    [(("nohup",), "the command ignores HUP"), (("timeout", "600"), "HUP would end it")],
)
def test_a_command_that_cannot_reload_goes_on_and_is_reported(host, wrapper, cause):
    host.start(supervised(Server((*wrapper, "sh", "-c", "echo began; exec sleep 600"), 0)))
    host.wait_for_output("began")
    assert (cause in reload(host).stderr, host.is_running) == (True, True)


RESUMES_LATE = """
import signal, threading
from rafthttp.node.member_process import supervised
supervised.SILENT_SECONDS = 0
threading.Timer(2, os.kill, [{member}, signal.SIGCONT]).start()
"""


def test_a_reload_leaves_a_busy_member_to_the_watchdog(host):
    member, _ = start_and_write(host, supervised(gunicorn(workers=1), "--watchdog", "600s"))
    host.edit("shared.py", FIELD, "")
    host.edit("shared.py", NODE, NODE + RESUMES_LATE.format(member=member))
    os.kill(member, signal.SIGSTOP)
    assert "the member keeps its old code" in reload(host).stderr
    assert (host.member(), host.read()) == (member, ["a long text"])


def test_a_supervisor_that_only_attaches_reports_that_nothing_was_tried(host):
    member, _ = start_and_write(host)
    script = 'trap "echo got HUP" HUP; "$0" -m rafthttp reload $PPID'
    command = ("sh", "-c", f"{script}; exit $?", sys.executable)
    done = host.run("-m", "rafthttp", "member", "shared:node", "--", *command)
    assert (done.returncode, done.stdout, host.member()) == (1, "got HUP\n", member)
    assert "nothing has tried it on the data" in done.stderr


@pytest.fixture
def link(host):
    """Return a link to the release `one`, beside which lies `two`. Each prints its name."""
    for name in ("one", "two"):
        ignored = shutil.ignore_patterns("one")
        release = shutil.copytree(host.code, host.code / name, ignore=ignored)
        with (release / "flask_app.py").open("a") as module:
            module.write(f"print('a worker has release {name}')\n")
    (host.code / "current").symlink_to("one")
    return host.code / "current"


def move(link, name):
    link.unlink()
    link.symlink_to(name)


@pytest.mark.parametrize("trap", ["trap 'echo cleans up' EXIT", "trap '' HUP"])
def test_a_migration_outlasts_a_reload_and_its_server_gets_the_new_release(host, link, trap):
    script = f'{trap}; echo migrates; until [ -e ../done ]; do sleep 0.1; done; exec "$@"'
    server = Server(("bash", "-c", script, "bash", *gunicorn(workers=1).command), 1)
    host.start(supervised(server, "--chdir", str(link)))
    host.wait_for_output("migrates")
    move(link, "two")
    assert "HUP would end it" in reload(host).stderr
    assert host.output().count("migrates") == 1
    (host.code / "done").touch()
    host.wait_for_output("a worker has release two")
    assert reload(host).returncode == 0
    assert host.output().count("migrates") == 2


def test_a_reload_that_is_refused_before_the_command_begins_leaves_its_directory(host, link):
    waiting = "print('imports')\nwhile not os.path.exists('go'):\n    time.sleep(0.02)\n"
    host.edit("one/shared.py", NODE, waiting + NODE)
    host.edit("two/shared.py", NODE, "import missing")
    host.start(supervised(gunicorn(workers=1), "--chdir", str(link)))
    host.wait_for_output("imports")
    move(link, "two")
    host.send(signal.SIGHUP)
    (host.code / "one" / "go").touch()
    host.wait_for_output("the member keeps its old code")
    host.wait_for_output("a worker has release one")
    host.edit("two/shared.py", "import missing", NODE)
    host.send(signal.SIGHUP)
    host.wait_for_output("a worker has release two")


def test_a_reload_warns_that_the_data_directory_is_in_the_old_release(host, link, tmp_path):
    (link / "data").symlink_to(host.data_dir)
    host.variables["RAFTHTTP_DATA_DIR"] = str(link / "data")
    host.variables["XDG_STATE_HOME"] = str(tmp_path)
    start_and_write(host, supervised(gunicorn(workers=1), "--chdir", str(link)))
    move(link, "two")
    assert reload(host).returncode == 0
    host.wait_for_output(f"the member keeps its data directory {host.data_dir}, although")
    assert host.read() == ["a long text"]


@pytest.mark.gate
def test_the_reload_of_another_process_is_refused(host):
    refused = host.run("-m", "rafthttp", "reload", str(os.getpid()))
    assert (refused.returncode, "is no `rafthttp member`" in refused.stderr) == (1, True)
