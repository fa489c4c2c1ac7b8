"""`rafthttp worker`, the settings for tasks, and members that a task ends or blocks."""

import os
import re
import signal
import sys
from contextlib import ExitStack
from dataclasses import replace

import pytest

from harness.hosts import DJANGO, Hosts, gunicorn, is_running, kill, supervised, uvicorn
from harness.processes.program import Program
from harness.waiting import TIMEOUT_SECONDS, wait_until
from rafthttp.host.place.starting import read_attempt

NODE = "node = Node(Ledger)"
APPEND = "        self.writes.append(text)\n"
ENQUEUE = """\
        if ":" in text:
            self.enqueue(*text.split(":"))
"""
TASKS = """
import asyncio, ctypes, functools, resource
from rafthttp import Client
from rafthttp.features.queues import consumer, runner
from rafthttp.node.member_process import automatic
from rafthttp.host.place import crashes

resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
ttl = float(os.environ.get("TTL", 60))
runner.QueueConsumer = functools.partial(consumer.QueueConsumer, ttl=ttl)
automatic.WATCHDOG_SECONDS = float(os.environ.get("WATCHDOG", 30))
crashes.PAUSES = (1.0, 2.0)
RELEASE = "first"

@node.task
async def note(text: str) -> None:
    await node.call(Ledger.write, f"{text} {node.process.role} {RELEASE}")

@node.task
def nap(seconds: str) -> None:
    print(f"naps in {os.getpid()}.")
    while not os.path.exists("stopping"):
        time.sleep(0.05)
    time.sleep(float(seconds))
    with Client(node) as client:
        client.call(Ledger.write, "awake")
    print("has napped")

@node.task
async def harm(how: str) -> None:
    if not os.path.exists("cured"):
        time.sleep(600) if how == "block" else ctypes.string_at(0)
    await note("cured")
"""
LIFESPAN = """
from contextlib import asynccontextmanager
from fastapi import FastAPI
import shared

@asynccontextmanager
async def lifespan(app):
    shared.RELEASE = "opened"
    yield
    print("has closed")

app = shared.node.mount(FastAPI(lifespan=lifespan))
broken = FastAPI(lifespan=lambda app: 1 / 0)
"""
LACKS_MEMORY = """\
        if node.process.role == "task-worker" and os.path.exists("full"):
            os.remove("full")
            raise MemoryError
"""
LACKS_THREADS = """
import faulthandler

@node.task
async def outlast(_: str) -> None:
    def refuse(*_, **__):
        raise RuntimeError("unable to start watchdog thread")

    faulthandler.dump_traceback_later = refuse
    print("outlasts the copy")
    while node._runner.worker.failure is None:
        await asyncio.sleep(0.05)
"""
AT_LIMIT = """
import threading
from rafthttp.node.member_process import task_worker

def is_first():
    if os.path.exists("limited"):
        return False
    open("limited", "w").close()
    return True

@node.task
async def hog(_: str) -> None:
    if is_first():
        print("is at its limit")
        used = int(open("/proc/self/status").read().split("VmData:")[1].split()[0]) << 10
        resource.setrlimit(resource.RLIMIT_DATA, (used + (1 << 20), resource.RLIM_INFINITY))
        asyncio.get_running_loop().call_soon(bytearray, 1 << 30)

@node.task
async def lose_threads(_: str) -> None:
    def refuse(_):
        raise RuntimeError("can't start new thread")

    if is_first():
        task_worker._NO_THREAD_SECONDS = 0.5
        threading.Thread.start = refuse
        print("is at its limit")

@node.task
def on_thread(text: str) -> None:
    print(f"has run {text}")
"""
COUNT_HELD = """
from rafthttp import Client
from rafthttp.features.queues import calls
from shared import node
queues = Client(node).internals.ask(calls.read_stats("task/outlast"))
print(f"task/outlast has {sum(queue.held + queue.waiting for queue in queues)} held.")
"""
WORKER = ("-m", "rafthttp", "worker")
RUNS = "runs the tasks note, nap, harm"
WSGI = gunicorn(workers=1)


@pytest.fixture
def server():
    return supervised(WSGI)


@pytest.fixture
def host(tmp_path, server):
    with Hosts(tmp_path, server, size=1, starts=False) as (only,):
        if DJANGO not in server.command:
            (only.code / "manage.py").unlink()
        only.edit("shared.py", APPEND, APPEND + ENQUEUE)
        only.edit("shared.py", NODE, NODE + TASKS)
        (only.code / "opening.py").write_text(LIFESPAN)
        yield only


@pytest.fixture
def start_worker(host):
    host.variables["RAFTHTTP_RUN_TASKS"] = "off"
    with ExitStack() as stack:

        def start(*flags):
            command = [sys.executable, *WORKER, "shared:node", *flags]
            worker = Program(command, cwd=host.code, env=host.environment(), log=host.log)
            stack.callback(worker.shut_down)
            return worker

        yield start


def start_site(host):
    host.start()
    host.wait_ready()


def wait_for_text(host, text):
    path = "/call/written"
    wait_until(lambda: text in host.request("POST", path, b"[]", timeout=2).text, text)


def member_pids(host):
    return [pid for pid in host.members() if "task_program" not in host.processes().get(pid, "")]


def begin_nap(host, seconds):
    """Return the process of a task that ends so long after the file `stopping` appears."""
    host.write(f"nap:{seconds}")
    return int(wait_until(lambda: re.search(r"naps in (\d+)\.", host.output()))[1])


@pytest.mark.parametrize(
    "server",
    [WSGI, supervised(gunicorn(app=DJANGO, workers=1)), supervised(uvicorn(workers=1))],
    ids=["automatic", "Django", "ASGI"],
)
def test_a_worker_waits_for_its_member_follows_a_restart_and_takes_no_job(host, start_worker):
    job = "@node.job(once=True)\ndef job(lock): print(f'a job in {node.process.role}')\n"
    host.edit("shared.py", "RELEASE = ", job + "RELEASE = ")
    worker = start_worker()
    host.wait_for_output(f"no member process listens in {host.data_dir}")
    assert member_pids(host) == []
    for text in ("a", "b"):
        start_site(host)
        host.write(f"note:{text}")
        wait_for_text(host, f"{text} task-worker first")
        host.wait_for_output("a job in ")
        host.process.shut_down()
        wait_until(lambda: not member_pids(host), "the member ends with its server")
    assert "a job in task-worker" not in host.output()
    assert (worker.shut_down(), host.output().count(RUNS)) == (0, 1)


@pytest.mark.parametrize(("how", "cause"), [("crash", "signal 11"), ("block", "has blocked it")])
def test_a_harmful_task_ends_only_its_own_process(host, start_worker, how, cause):
    host.variables["TTL"] = "600"
    start_site(host)
    site = (member_pids(host), host.workers())
    worker = start_worker("--watchdog", "5s", "--ttl", "2s")
    host.write(f"harm:{how}")
    host.wait_for_output(cause)
    (host.code / "cured").touch()
    wait_for_text(host, "cured task-worker")
    assert (member_pids(host), host.workers()) == site
    worker.kill()
    wait_until(lambda: host.members() == site[0], "the task worker ends with its supervisor")


PAYS = """
@node.task(attempts=1, timeout=30)
def pay(text: str) -> None:
    print(f"pays in {os.getpid()}.")
    with Client(node) as client:
        client.call(Ledger.write, text)

@node.task
async def switch(to: str) -> None:
    from harness.queues.paused_cluster import begin_pause, cluster_state_of, end_pause
    await (begin_pause if to == "pause" else end_pause)(node)
    held = [one for each in cluster_state_of(node).consumers.values() for one in each.held.values()]
    print(f"has switched to {to}: {sum(one.attempts + one.losses for one in held)} counted.")

"""
SEND = "from rafthttp import Client; from shared import node; Client(node).enqueue({!r}, {!r})"


def test_a_worker_that_stops_in_a_pause_puts_its_waiting_task_back_at_once(host, start_worker):
    host.edit("shared.py", "RELEASE = ", PAYS + "RELEASE = ")
    start_site(host)
    worker = start_worker("--stop-timeout", "1h")
    host.run("-c", SEND.format("switch", "pause"))
    host.wait_for_output("has switched to pause")
    host.run("-c", SEND.format("pay", "paid"))
    host.wait_for_output("a worker waits until the pause ends")
    assert worker.shut_down() == 0
    start_worker()
    host.wait_for_output("pays in", 2)
    host.run("-c", SEND.format("switch", "resume"))
    host.wait_for_output("has switched to resume: 0 counted.")
    wait_for_text(host, "paid")
    assert "Traceback" not in host.output()


def test_a_drain_waits_for_the_task_of_a_worker_and_lets_it_begin_no_other(host, start_worker):
    def release(*words):
        return host.run("-m", "rafthttp", "release", *words, "--url", host.address)

    start_site(host)
    start_worker()
    host.write("nap:1")
    host.wait_for_output("naps in")
    done = release("pause", "--drain", "--drain-timeout", "0")
    assert done.returncode == 5, done.stderr
    assert "the task nap (message 1) on " in done.stderr
    assert release("resume").returncode == 0

    (host.code / "stopping").touch()
    done = release("pause", "--drain")
    assert done.returncode == 0, done.stderr
    assert "has napped" in host.output()
    host.run("-c", SEND.format("nap", "0"))
    assert release("pause", "--drain", "--drain-timeout", "0").returncode == 0, "nothing runs"
    assert release("resume").returncode == 0
    host.wait_for_output("has napped", 2)


HANGS = """
from rafthttp.node.member_process import task_worker
task_worker.STUCK_SECONDS = 0

@node.task(timeout=0.5, attempts=1, concurrency=1)
def hang(seconds: str) -> None:
    print(f"hangs for {seconds} s")
    time.sleep(float(seconds))

"""


def test_a_worker_whose_copy_keeps_failing_settles_its_tasks_and_is_replaced_ever_later(
    host, start_worker
):
    host.edit("shared.py", APPEND, LACKS_MEMORY + APPEND)
    host.edit("shared.py", "RELEASE = ", LACKS_THREADS + "RELEASE = ")
    start_site(host)
    start_worker("--stop-timeout", "1m")
    host.wait_for_output("runs the tasks")
    host.write("outlast:copy")
    host.wait_for_output("outlasts the copy")
    for pause in 1, 2:
        host.wait_for_output("runs the tasks", pause)
        (host.code / "full").touch()
        host.write("anything")
        host.wait_for_output(f"or let fewer tasks run at a time. Starting another one in {pause} s")
        assert not (host.code / "full").exists()
    host.write("note:later")
    wait_for_text(host, "later task-worker")
    output = host.output()
    assert output.count("outlasts the copy") == 1
    assert "task/outlast has 0 held." in host.run("-c", COUNT_HELD).stdout
    assert "cannot keep its copy of the state for lack of memory" in output
    assert "Restart the web server" not in output


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux limits mapped memory")
@pytest.mark.parametrize(
    ("task", "cause"), [("hog", "it lacks memory"), ("lose_threads", "it could start no thread")]
)
def test_a_worker_at_its_limit_names_the_cause_and_is_replaced(host, start_worker, task, cause):
    host.edit("shared.py", "RELEASE = ", AT_LIMIT + "RELEASE = ")
    start_site(host)
    start_worker()
    host.write(f"{task}:once")
    host.wait_for_output("is at its limit")
    host.write("on_thread:later")
    host.wait_for_output(f"the task worker has failed: {cause}")
    host.wait_for_output("has run later")


def test_a_process_in_which_a_task_hangs_is_replaced_without_harm_to_others(host, start_worker):
    host.edit("shared.py", "RELEASE = ", HANGS + "RELEASE = ")
    start_site(host)
    start_worker("--stop-timeout", "1h", "--ttl", "10s")
    pid = begin_nap(host, 0)
    host.write("hang:600")
    host.write("hang:0")
    host.wait_for_output("runs the tasks hang", 2)
    assert is_running(pid)
    (host.code / "stopping").touch()
    wait_until(lambda: not is_running(pid), "the old process ends")
    host.wait_for_output("hangs for 0 s")
    assert [host.output().count(text) for text in ("naps in", "has napped", "for 600 s")] == [1] * 3


def test_a_worker_refuses_broken_code_and_loads_a_release_after_its_member(host, start_worker):
    start_site(host)
    host.write("elsewhere:a")
    worker = start_worker()
    host.wait_for_output(RUNS)
    host.wait_for_output("no process takes the waiting messages of elsewhere.")
    worker.send_signal(signal.SIGHUP)
    host.wait_for_output(RUNS, 2)
    host.edit("shared.py", '"first"', "missing_name")
    refused = host.run("-m", "rafthttp", "reload", str(worker.pid))
    assert (refused.returncode, "missing_name" in refused.stderr) == (1, True)
    host.write("note:a")
    wait_for_text(host, "a task-worker first")

    host.edit("shared.py", "missing_name", '"second"')
    added = "    @command\n    def added(self) -> int:\n        return 7\n\n"
    host.edit("shared.py", "    @command\n    def write(", added + "    @command\n    def write(")
    host.send(signal.SIGHUP)
    host.wait_for_output(RUNS, 3)
    wait_until(lambda: host.try_call("added").status == 200, "the release is active")
    host.write("note:b")
    wait_for_text(host, "b task-worker second")


def test_a_worker_notices_a_new_member_that_has_the_same_process_id(host, start_worker):
    with (host.code / "shared.py").open("a") as file:  # as in a restarted container
        file.write(
            "import os, types\n"
            "import rafthttp.node.member_process.status as member_status\n"
            "member_status.os = types.SimpleNamespace(**vars(os) | {'getpid': lambda: 7})\n"
        )
    start_site(host)
    start_worker()
    host.wait_for_output(RUNS)
    host.edit("shared.py", '"first"', '"second"')
    host.send(signal.SIGHUP)
    host.wait_for_output(RUNS, 2)
    assert host.output().count("so the task worker loads it") == 1


def start_site_behind_link(host):
    """Start the release `first`, beside a release `second`, and return the link."""
    for name in ("first", "second"):
        (host.code / name).mkdir()
        for file in host.code.glob("*.py"):
            (host.code / name / file.name).write_text(
                file.read_text().replace('"first"', repr(name))
            )
    current = host.code / "current"
    current.symlink_to("first")
    host.start(supervised(WSGI, "--chdir", str(current)))
    host.wait_ready()
    return current


def test_a_starting_worker_follows_no_link_that_its_member_has_not_followed(host, start_worker):
    current = start_site_behind_link(host)
    (member,) = member_pids(host)
    os.kill(member, signal.SIGSTOP)  # so the link moves before the worker has attached
    try:
        worker = start_worker("--chdir", str(current))
        host.wait_for_output("has the role task-worker")
        current.unlink()
        current.symlink_to("second")
    finally:
        os.kill(member, signal.SIGCONT)
    host.write("note:a")
    wait_for_text(host, "a task-worker first")
    worker.terminate()
    worker.wait(TIMEOUT_SECONDS)
    assert "so the task worker loads it" not in host.output()


def test_a_worker_follows_a_moved_link_only_when_its_member_does(host, start_worker):
    current = start_site_behind_link(host)
    start_worker("--chdir", str(current))
    host.wait_for_output(RUNS)
    current.unlink()
    current.symlink_to("second")
    (member,) = member_pids(host)
    kill(member)
    wait_until(lambda: set(member_pids(host)) - {member}, "another member runs")
    host.wait_ready()
    host.write("note:a")
    wait_for_text(host, "a task-worker first")
    assert "so the task worker loads it" not in host.output()
    host.send(signal.SIGHUP)
    host.wait_for_output(RUNS, 2)


def test_a_worker_of_a_new_release_waits_for_the_migration(host, start_worker):
    start_site(host)
    host.write("note:a")
    host.stop()
    host.edit("shared.py", "    writes: list[str]", "    added: int = 0\n    writes: list[str]")
    migration = ("sh", "-c", 'until [ -e migrated ]; do sleep 0.1; done; exec "$@"', "-")
    host.start(supervised(replace(WSGI, command=(*migration, *WSGI.command))))
    host.wait_for_output("for the first use of the new release")
    worker = start_worker()
    host.wait_for_output("has the role task-worker")
    assert host.run("-m", "rafthttp", "reload", str(worker.pid)).returncode == 0  # it has attached
    assert RUNS not in host.output()
    (host.code / "migrated").touch()
    wait_for_text(host, "a task-worker")


def test_a_lifespan_lasts_until_the_tasks_have_had_their_stop_timeout(host, start_worker):
    start_site(host)
    refused = host.run(*WORKER, "shared", "--lifespan", "opening:broken")
    assert refused.returncode == 1
    assert "at its startup: ZeroDivisionError" in refused.stderr.splitlines()[-1]
    worker = start_worker("--lifespan", "opening.py", "--stop-timeout", "2m")
    host.write("note:a")
    wait_for_text(host, "a task-worker opened")
    begin_nap(host, 6)
    (host.code / "stopping").touch()
    assert worker.shut_down() == 0
    assert re.findall("has napped|has closed", host.output()) == ["has napped", "has closed"]


@pytest.mark.parametrize(("timeout", "code"), [("0", 0), ("1h", 130)])
def test_a_thread_that_hangs_ends_at_the_timeout_or_at_ctrl_c(host, start_worker, timeout, code):
    start_site(host)
    worker = start_worker("--stop-timeout", timeout)
    pid = begin_nap(host, 0)
    worker.terminate()
    host.wait_for_output("Ctrl-C ends them now")
    worker.send_signal(signal.SIGINT if code else signal.SIGTERM)
    assert (worker.wait(TIMEOUT_SECONDS), is_running(pid)) == (code, False)


@pytest.mark.parametrize(
    ("arguments", "code", "text"),
    [
        (["shared:Ledger"], 1, "is no Node. Write shared:node"),
        (["shared", "--import", "json, missing"], 1, "there is no module missing"),
        (["shared", "--stop-timeout", "-1"], 2, "--stop-timeout is '-1'"),
    ],
)
def test_a_mistake_is_named(host, arguments, code, text):
    done = host.run(*WORKER, *arguments)
    assert (done.returncode, text in done.stderr.splitlines()[-1]) == (code, True), done.stderr


@pytest.mark.parametrize(
    "server",
    [supervised(WSGI), WSGI, supervised(uvicorn(workers=1))],
    ids=["supervised", "automatic", "ASGI"],
)
def test_no_supervisor_cuts_a_stop_timeout_that_the_application_has_set(host):
    host.edit("shared.py", NODE, f"os.environ['RAFTHTTP_TASK_STOP_TIMEOUT'] = '2m'\n{NODE}")
    start_site(host)
    begin_nap(host, 7)
    (host.code / "stopping").touch()
    host.stop()
    assert "has napped" in host.output()
    assert "the stop interrupts" not in host.output()


@pytest.mark.parametrize(
    ("server", "how", "ends"),
    [(supervised(WSGI), "crash", 2), (WSGI, "crash", 2), (WSGI, "block", 1)],
)
def test_a_member_that_a_task_has_ended_is_replaced(host, how, ends):
    host.variables |= {"TTL": "2", "WATCHDOG": "5"}
    start_site(host)
    workers = host.workers()
    assert "takes no tasks" not in host.output()
    host.try_call("write", f"harm:{how}")
    starting = host.data_dir / "starting"
    wait_until(lambda: read_attempt(starting).last_member.crashes.count >= ends, "the crashes")
    (host.code / "cured").touch()
    wait_for_text(host, "cured member-process")
    assert host.workers() == workers


def test_a_reload_keeps_the_pause_and_a_restart_ends_it(host):
    host.edit("shared.py", "(1.0, 2.0)", "(600.0, 600.0)")
    start_site(host)
    kill(host.member())
    host.wait_for_output("takes no tasks for")
    host.send(signal.SIGHUP)
    host.wait_for_output("takes no tasks for", 2)
    host.wait_ready()
    host.write("note:a")
    assert host.read() == ["note:a"]
    host.stop()
    start_site(host)
    wait_for_text(host, "a member-process")


SENDERS = """
@node.task(attempts=1)
async def on_loop(name: str) -> None:
    while not os.path.exists("enough"):
        await node.enqueue(name)
        print(f"{name} has sent")
    await note(name)

@node.task(attempts=1)
def on_thread(name: str) -> None:
    with Client(node, timeout=2) as client:
        while not os.path.exists("enough"):
            client.enqueue(name)
            print(f"{name} has sent")
        client.enqueue("note", name)
"""
COUNT_WAITING = """
from rafthttp import Client
from rafthttp.features.queues import calls
from shared import node
for queue in Client(node).internals.ask(calls.read_stats()):
    print(f"{queue.name} has {queue.waiting}.")
"""


def test_what_tasks_enqueue_while_their_member_is_killed_arrives_once(host, start_worker):
    host.edit("shared.py", "RELEASE = ", SENDERS + "RELEASE = ")
    start_site(host)
    start_worker()
    for task, name in ("on_loop", "mail"), ("on_thread", "fax"):
        host.write(f"{task}:{name}")
        host.wait_for_output(f"{name} has sent")
    [member] = member_pids(host)
    os.kill(member, signal.SIGSTOP)
    host.wait_for_output("a worker waits until the cluster answers", 2)
    (host.code / "enough").touch()
    os.kill(member, signal.SIGKILL)
    for name in "mail", "fax":
        wait_for_text(host, f"{name} task-worker")
    waiting = host.run("-c", COUNT_WAITING).stdout
    for name in "mail", "fax":
        assert f"task/{name} has {host.output().count(f'{name} has sent')}." in waiting
