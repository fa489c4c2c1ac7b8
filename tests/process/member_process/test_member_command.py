"""`rafthttp member`: its command, its signals, its mark, its port, its jobs and its log."""

import json
import os
import re
import shutil
import signal
import socket
import sys
import textwrap
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import psutil
import pytest

from harness.clocks.idleness import idle_seconds_until_exit
from harness.hosts import (
    DJANGO,
    FASTAPI,
    FLASK,
    Hosts,
    Server,
    granian,
    gunicorn,
    is_running,
    kill,
    single,
    supervised,
    uvicorn,
)
from harness.processes.program import Program
from harness.waiting import PROMPT_SECONDS_MAX, TIMEOUT_SECONDS, wait_until

NODE = "node = Node(Ledger)"
MEMBER = ("-m", "rafthttp", "member", "shared:node")
STARTED = "the member runs in process"
WRITE = "from threaded import call; print(call('write', b'[\"%s\"]'))"
GUEST = """
import asyncio
from shared import Ledger, node
async def main():
    async with node:
        print(node.process.role, await node.call(Ledger.write, "guest"))
asyncio.run(main())
"""
soak = pytest.mark.soak


def one_host(tmp_path, server, **options):
    return Hosts(tmp_path, server, size=1, starts=False, **options)


def shell(script):
    return supervised(Server(("sh", "-c", script), 0))


def without_django(host):
    (host.code / "manage.py").unlink()


@pytest.fixture
def host(tmp_path):
    with one_host(tmp_path, supervised(None, listens=True)) as (only,):
        without_django(only)
        yield only


def test_the_command_gets_the_member_and_gives_its_exit_code_and_nothing_is_left(host):
    daemons = "setsid sleep 600 & (trap '' TERM; exec sleep 600) &"
    script = f'{daemons} "$0" -c "$1"; exit 7'
    done = host.run(*MEMBER, "--", "sh", "-c", script, sys.executable, WRITE % "a")
    assert (done.returncode, done.stdout, host.processes()) == (7, "0\n", {})
    assert "start the server with `exec`" in done.stderr
    done = host.run(*MEMBER, "--", "no such program")
    assert (done.returncode, host.processes()) == (127, {})
    assert "cannot run no such program" in done.stderr


@pytest.mark.parametrize(
    ("arguments", "code", "text"),
    [
        (["missing:node"], 1, "there is no module missing"),
        (["shared:Ledger"], 1, "is no Node. Write shared:node"),
        (["shared:node", "gunicorn"], 2, "write -- before the command gunicorn"),
        (["shared node"], 2, "must be like shop.raft:node"),
        (["shared.py", "--listen", "8000", "--allow", "x"], 2, "--listen"),
        (["shared.py", "--listen", "{used}", "--", "touch", "ran"], 1, "address already in use"),
    ],
)
def test_a_mistake_is_named_and_leaves_no_mark(host, arguments, code, text):
    with socket.create_server(("127.0.0.1", 0)) as used:
        address = f"127.0.0.1:{used.getsockname()[1]}"
        done = host.run(*MEMBER[:3], *(one.format(used=address) for one in arguments))
    assert (done.returncode, text in done.stderr.splitlines()[-1]) == (code, True), done.stderr
    assert not (host.data_dir / "member-command").exists()
    assert not (host.code / "ran").exists()


def test_each_signal_arrives_once_and_systemd_learns_of_the_start_and_the_reload(host, tmp_path):
    traps = "".join(f"trap 'echo got {name}' {name}; " for name in ("HUP", "USR1", "INT"))
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(name := f"\0{tmp_path}"[:100])
        systemd.settimeout(TIMEOUT_SECONDS)
        host.variables["NOTIFY_SOCKET"] = f"@{name[1:]}"
        host.start(shell(f'{traps}echo "has [$NOTIFY_SOCKET]"; while :; do sleep 0.1; done'))
        assert systemd.recv(100) == b"READY=1"
        assert (host.data_dir / "member.sock").exists()
        host.wait_for_output("has []")
        member = host.member()
        for name in ("USR1", "INT", "HUP"):
            os.killpg(host.master, getattr(signal, f"SIG{name}"))
            host.wait_for_output(f"got {name}")
        assert systemd.recv(100).startswith(b"RELOADING=1\nMONOTONIC_USEC=")
        assert systemd.recv(100) == b"READY=1\nSTATUS="
        member = host.member(other_than=member)
        host.edit("shared.py", NODE, "import missing")
        host.send(signal.SIGHUP)
        host.wait_for_output("HUP was not passed on")
        assert systemd.recv(100).startswith(b"RELOADING=1")
        assert re.match(
            b"READY=1\nSTATUS=The last reload has failed: .*missing", systemd.recv(4096)
        )
        assert host.member() == member
        host.stop()
    assert (host.output().count("got "), host.process.returncode) == (3, 128 + signal.SIGTERM)


def test_a_logger_from_before_its_exec_gets_every_line_and_nohup_holds_for_the_command(host):
    logger = "exec > >(sleep 3; cat > logged; touch ended)"
    command = "sh -c 'kill -HUP $$; seq 100'"
    script = f'{logger}; trap "" HUP; exec "$0" {" ".join(MEMBER)} -- {command}'
    run = partial(Program.run, cwd=host.code, env=host.environment(), timeout=TIMEOUT_SECONDS)
    assert run(["bash", "-c", script, sys.executable]).returncode == 0
    wait_until((host.code / "ended").exists)
    assert len((host.code / "logged").read_text().split()) == 100


PROMPT = """
import os, signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
print("asks", flush=True)
print("read", open("/dev/tty").readline().strip(), flush=True)
while True:
    is_passed_on = signal.sigwaitinfo([signal.SIGINT]).si_pid == os.getppid()
    print("got INT", "from the parent" if is_passed_on else "as typed", flush=True)
"""


def has_taken_interrupt(pid):
    """Two signals of a kind that wait for a process become one."""
    waiting = re.search(r"ShdPnd:\s*(\w+)", Path(f"/proc/{pid}/status").read_text())[1]
    return not int(waiting, 16) & 1 << signal.SIGINT - 1


def test_in_a_terminal_the_command_prompts_gets_each_signal_once_and_ends_after_a_kill(host):
    keyboard, terminal = os.openpty()
    server = supervised(Server((sys.executable, "-c", PROMPT), 0))
    # The first terminal that the leader of a session opens is its own. The input stays another.
    opens = ("bash", "-c", f'exec 3<>{os.ttyname(terminal)}; exec "$@"', "-")
    try:
        host.start(replace(server, command=(*opens, *server.command)))
        host.wait_for_output("asks")
        os.write(keyboard, b"secret\n")
        host.wait_for_output("read secret")
        os.write(keyboard, b"\x03")
        host.wait_for_output("got INT as typed")
        wait_until(partial(has_taken_interrupt, host.master))
        os.kill(host.master, signal.SIGINT)
        wait_until(partial(has_taken_interrupt, host.master))
        host.wait_for_output("got INT from the parent")
        host.send(signal.SIGKILL)
        wait_until(lambda: not host.processes(), "nothing is left")
    finally:
        os.close(keyboard)
        os.close(terminal)
    assert host.output().count("got INT") == 2


def test_as_the_first_process_of_a_container_it_collects_orphans_and_stops(host):
    inner = shell("(sleep 0.1 &); echo began; exec sleep 600")
    namespace = ("unshare", "--user", "--map-root-user", "--pid", "--fork", "--mount-proc")
    if Program.run([*namespace, "true"], check=False).returncode:
        pytest.skip("this user cannot make a namespace for process ids")
    host.start(replace(inner, command=(*namespace, *inner.command)))
    host.wait_for_output("began")
    (first,) = psutil.Process(host.master).children()
    kill(member := host.member())
    host.member(other_than=member)
    host.wait_for_output(STARTED, 2)
    wait_until(lambda: all(is_running(one.pid) for one in first.children()), "no zombie is left")
    first.terminate()
    assert idle_seconds_until_exit(host.process) < PROMPT_SECONDS_MAX
    assert host.process.returncode == 128 + signal.SIGTERM


def test_a_member_that_hangs_is_replaced_and_one_that_cannot_be_ends_the_command(host):
    job = (
        "@node.job(every=1)\nasync def stuck(lock, due):\n    if os.path.exists('armed'):\n"
        "        os.remove('armed')\n        hold_the_gil(600)"
    )
    host.edit("shared.py", NODE, f"{NODE}\n{job}")
    host.start(supervised(gunicorn(workers=1), "--watchdog", "3s"))
    host.wait_ready()
    host.write("a")
    member = host.member()
    (host.code / "armed").touch()
    host.wait_for_output(f"the member process {member} has not answered for 3 s")
    host.wait_for_output(STARTED, 2)
    assert host.read() == ["a"]
    host.edit("shared.py", NODE, "import missing")
    kill(host.member(other_than=member))
    assert host.process.wait(TIMEOUT_SECONDS) == 1
    assert "No module named 'missing'" in host.output().splitlines()[-1]
    assert not host.processes()


def test_others_only_attach_also_while_the_member_is_away(host, tmp_path):
    host.start()
    host.wait_ready()
    member = host.member()
    one_off = host.run(*MEMBER, "--", sys.executable, "-c", WRITE % "one-off")
    assert (one_off.returncode, one_off.stdout) == (0, "0\n"), one_off.stderr
    assert host.run("-c", GUEST).stdout == "guest 1\n"
    other = host.run("-c", f"import os; os.environ['RAFTHTTP_ID'] = 'other'; {WRITE % 'other'}")
    assert (other.returncode, "This node has the id other" in other.stderr) == (1, True)
    second = host.run(*MEMBER)
    assert (second.returncode, f"member process {member}" in second.stderr) == (1, True)
    with Hosts(tmp_path / "web", [gunicorn(workers=1), single()], starts=False) as servers:
        for server in servers:
            server.variables = host.variables
            server.start()
            server.wait_ready()
            server.write(server.id)
        assert host.members() == [member]
        host.stop()
        for done in (host.run("-c", GUEST), host.run("-c", WRITE % "lost")):
            assert "Start it with `rafthttp member shared:node`" in done.stderr
        wait_until(lambda: "rafthttp member shared" in servers[0].details("/raft/readyz"))
        assert [one.members() for one in (host, *servers)] == [[], [], []]
        host.start()
        for server in servers:
            server.wait_ready()
            assert server.read() == ["one-off", "guest", "n1", "n2"]
        host.stop()
        servers[1].stop()
        moved = host.data_dir.rename(tmp_path / "moved")  # as for a restore
        for _ in range(3):  # each waits for a member, which the worker would start
            assert servers[0].request("GET", "/raft/readyz").status == 503
        assert (servers[0].members(), host.data_dir.exists()) == ([], False)
        servers[0].stop()
        (moved.rename(host.data_dir) / "member-command").unlink()
        servers[0].start()
        servers[0].wait_ready()
        servers[0].member()


@pytest.mark.parametrize("listens", [False, pytest.param(True, marks=soak)])
def test_a_service_takes_the_member_from_a_one_off_command_and_never_gives_it_back(
    tmp_path, listens
):
    servers = [shell("exec sleep 600"), supervised(gunicorn(workers=1), listens=listens)]
    with Hosts(tmp_path, servers[1], size=1, starts=False) as (service,):
        with Hosts(tmp_path / "other", servers[0], size=1, starts=False) as (one_off,):
            one_off.variables = service.variables
            one_off.start()
            one_off.wait_for_output(STARTED)
            service.start()
            service.wait_ready()
            service.wait_for_output(STARTED)
            one_off.wait_for_output("so the command only attaches")
            service.write("a")
            service.stop()
            service.start()
            service.wait_for_output(STARTED, 2)
            assert (one_off.output().count(STARTED), one_off.is_running) == (1, True)
            assert service.output().count("takes it over") == 1
        service.wait_ready()
        assert service.read() == ["a"]


def test_no_member_begins_empty_after_the_data_were_removed(host):
    host.start()
    host.wait_ready()
    member = host.member()
    shutil.rmtree(host.data_dir)
    host.wait_for_output("move them back now")
    host.send(signal.SIGHUP)
    host.wait_for_output("the member keeps its old code")
    assert host.members() == [member]
    kill(member)
    assert (host.process.wait(TIMEOUT_SECONDS), host.output().count(STARTED)) == (1, 1)


@soak
def test_a_release_that_refuses_the_data_is_no_failure_of_the_old_member(host):
    host.start()
    host.wait_ready()
    refusal = "def refuse(): raise OSError('not these data')\nnode.start = refuse"
    once = "import pathlib\nif pathlib.Path('bad').exists():\n    pathlib.Path('bad').unlink()"
    host.edit("shared.py", NODE, f"{NODE}\n{once}\n{textwrap.indent(refusal, '    ')}")
    for turn in range(5):
        (host.code / "bad").touch()
        host.send(signal.SIGHUP)
        host.wait_for_output(STARTED, turn + 2)
    assert host.output().count("the old member has stopped, and the new code has failed") == 5


@pytest.mark.parametrize("server", [gunicorn(workers=1), single()])
def test_settings_that_only_the_server_has_give_no_second_member(tmp_path, server):
    with one_host(tmp_path, server) as (host,):
        without_django(host)
        given = f"RAFTHTTP_DATA_DIR={host.variables.pop('RAFTHTTP_DATA_DIR')}"
        del host.variables["RAFTHTTP_MEMBERS"]
        host.start(supervised(replace(server, command=("env", given, *server.command))))

        def is_refused():
            with suppress(OSError):
                host.request("GET", "/process")
            return "Export the settings before that command" in host.output()

        wait_until(is_refused)
        assert re.findall(r"has the role member\S*", host.output()) == [
            "has the role member-process,"
        ]


def test_a_blocked_member_gets_its_stop_and_logs_after_a_configuration_that_disables(host):
    job = """
import logging.config, pathlib, time
logging.config.dictConfig(
    {"version": 1, "handlers": {"all": {"class": "logging.StreamHandler"}},
     "root": {"handlers": ["all"], "level": "INFO"}}
)
node.wsgi(lambda *_: [])
@node.job(every=1)
async def block(lock, due):
    pathlib.Path("busy").touch()
    time.sleep(1.2)
"""
    host.edit("shared.py", NODE, NODE + job)
    done = host.run(*MEMBER, "--", "sh", "-c", "until [ -e busy ]; do sleep 0.02; done")
    assert (done.returncode, "were killed" in done.stderr) == (0, False), done.stderr
    assert "`rafthttp member` ends it" in done.stderr


@pytest.mark.parametrize("server", [gunicorn(workers=1), pytest.param(single(), marks=soak)])
def test_a_command_beside_an_automatic_start_leaves_that_alone(host, server):
    host.start(server)
    host.wait_ready()
    members = host.members()
    done = host.run(*MEMBER, "--", sys.executable, "-c", WRITE % "a")
    assert (done.returncode, host.read(), host.members()) == (0, ["a"], members), done.stderr
    assert not (host.data_dir / "member-command").exists()


def test_the_pages_on_its_port_are_for_this_host_or_for_a_token(host):
    proxied = {"X-Forwarded-For": "10.0.0.9"}
    host.start()
    host.wait_ready()
    assert "raft_is_leader 1.0" in host.request("GET", "/metrics").text
    assert "<html" in host.request("GET", "/").text
    assert host.request("GET", "/servers").value()["leader"] == "n1"
    assert host.request("GET", "/other").status == 404
    assert host.request("GET", "/status", headers=proxied).status == 403
    assert host.request("GET", "/readyz", headers=proxied).status == 200
    host.stop()
    assert host.process.returncode == 0
    (host.code / "tokens").write_text(token := "t" * 32)
    host.start(supervised(None, "--token-file", "tokens", listens=True))
    host.wait_ready()
    for given, status in ((None, 401), ("w" * 32, 401), (token, 200)):
        headers = proxied | ({"Authorization": f"Bearer {given}"} if given else {})
        assert host.request("GET", "/metrics", headers=headers).status == status


def test_any_server_works_with_a_port_of_the_members_own(tmp_path):
    hypercorn = Server((sys.executable, "-m", "hypercorn", "-b", "127.0.0.1:{port}", FASTAPI), 1)
    servers = [
        supervised(one, listens=True) for one in (granian(app=FLASK, workers=1), hypercorn, None)
    ]
    with Hosts(tmp_path, servers) as (first, second, _):
        assert (first.write("a"), second.write("b"), first.read()) == (0, 1, ["a", "b"])
        second.stop()
        (second.data_dir / "member-command").unlink()
        second.start(replace(hypercorn, variables={"RAFTHTTP_WORKERS": "1"}))
        second.wait_for_output("its server shows no socket. Give the member a port of its own")


JOBS = """
import os
from shared import Ledger, node

@node.job(every=1)
async def far(lock, due):
    open(f"ran-{os.getpid()}", "w").close()
"""


@pytest.mark.parametrize("app", [FLASK, DJANGO, FASTAPI])
def test_jobs_run_without_a_visitor_and_those_of_an_asgi_application_in_its_workers(tmp_path, app):
    server = uvicorn(workers=1) if app == FASTAPI else gunicorn(app=app, workers=1)
    with one_host(tmp_path, supervised(server, listens=True)) as (host,):
        (host.code / "jobs.py").write_text(JOBS)
        module = host.code / {FLASK: "flask_app.py", DJANGO: "django_urls.py"}.get(
            app, "fastapi_app.py"
        )
        module.write_text(module.read_text() + "import jobs\n")
        if app != DJANGO:
            without_django(host)
        host.start()
        (ran,) = wait_until(lambda: list(host.code.glob("ran-*")))
        assert ran.name == f"ran-{host.workers()[0] if app == FASTAPI else host.member()}"
        assert host.output().count(STARTED) == 1 + (app == FLASK)


REPORTING = """
import json, logging, sentry_sdk.integrations.logging, sentry_sdk.transport, structlog

class ToFile(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            print(json.dumps(event, default=str), file=open("events", "a"), flush=True)

sentry_sdk.init(
    dsn="http://key@127.0.0.1:1/1",
    transport=ToFile,
    auto_enabling_integrations=False,
    integrations=[sentry_sdk.integrations.logging.LoggingIntegration(event_level=logging.ERROR)],
)

def hide(record):
    if isinstance(record.args, dict):
        record.args = {**record.args, "password": "***"}
    return True

handler = logging.FileHandler("log")
handler.addFilter(hide)
handler.setFormatter(structlog.stdlib.ProcessorFormatter(processor=structlog.processors.JSONRenderer()))
logging.getLogger("shop").addHandler(handler)
structlog.configure(
    processors=[structlog.stdlib.ProcessorFormatter.wrap_for_formatter],
    logger_factory=structlog.stdlib.LoggerFactory(),
)
assert logging.Logger.handle.__module__ == "logging"

@node.job(once=True)
def report(lock):
    assert logging.Logger.handle.__module__ == "logging"
    structlog.get_logger("shop").warning("invoice", number=7)
    logging.getLogger("shop").warning("login with %(password)s", {"password": "hunter2"})
    raise KeyError("no_such_invoice")
"""


@pytest.mark.parametrize("is_supervised", [True, False])
def test_a_job_logs_by_the_applications_configuration_and_sentry_gets_its_exception(
    host, is_supervised
):
    host.edit("shared.py", NODE, NODE + REPORTING)
    host.edit("shared.py", "logging.basicConfig(", "dict(")
    host.start(supervised(gunicorn(workers=1)) if is_supervised else gunicorn(workers=1))
    host.wait_ready()
    host.wait_for_output("KeyError: 'no_such_invoice'")
    host.stop()
    events = list(map(json.loads, (host.code / "events").read_text().splitlines()))
    assert {event["exception"]["values"][-1]["type"] for event in events} == {"KeyError"}
    lines = list(map(json.loads, (host.code / "log").read_text().splitlines()))
    assert lines[:2] == [{"event": "invoice", "number": 7}, {"event": "login with ***"}]
