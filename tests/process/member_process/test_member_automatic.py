"""A member that a worker starts keeps its directory, and lives exactly as long as its server."""

import os
import shutil
import signal
from pathlib import Path

import psutil
import pytest

from harness.clocks.idleness import idle_seconds_until
from harness.hosts import DJANGO, Hosts, gunicorn, is_running, kill, paused, single
from harness.waiting import wait_until

NODE = "node = Node(Ledger)"
soak = pytest.mark.soak


def one_host(tmp_path, server, **options):
    return Hosts(tmp_path, server, size=1, starts=False, **options)


@pytest.mark.parametrize("name", ["data", "{current}/data"])
def test_a_release_behind_a_link_keeps_the_data_directory(tmp_path, name):
    with one_host(tmp_path, gunicorn(workers=1), is_formed=False) as (host,):
        for release in ("one", "two"):
            (host.code / release).mkdir()
            for file in host.code.glob("*.py"):
                text = file.read_text().replace('return "one"', f'return "{release}"')
                (host.code / release / file.name).write_text(text)
        (current := host.code / "current").symlink_to("one")
        host.variables["RAFTHTTP_DATA_DIR"] = name.format(current=current)
        host.variables["XDG_STATE_HOME"] = str(tmp_path)
        host.start(gunicorn("--chdir", str(current), workers=1))
        host.wait_ready()
        host.write("a")
        current.unlink()
        current.symlink_to("two")
        host.send(signal.SIGHUP)
        wait_until(lambda: host.try_call("release").text.strip() == '"two"')
        kill(host.member())
        host.wait_ready()
        assert host.read() == ["a"]
        host.wait_for_output(f"keeps its data directory {host.code}/one/data")
        if name == "data":
            host.stop()
            host.start()
            wait_until(
                lambda: f"last ran from {host.code}/one/data" in host.details("/raft/readyz")
            )
        assert not (host.code / "two/data/raft.db").exists()


ROWS = "for _ in range(6000):\n        print('row', flush=True)\n        time.sleep(0.1)"
STUCK = {
    "thread": f"def work(lock):\n    {ROWS}",
    "GIL": "async def work(lock):\n    print('row', flush=True)\n    hold_the_gil(600)",
    "loop": f"async def work(lock):\n    {ROWS}",
    "program": "def work(lock):\n    os.system('while :; do echo row; sleep 0.1; done')",
}


@pytest.mark.parametrize(
    "kind", ["thread", "GIL", *(pytest.param(one, marks=soak) for one in ("loop", "program"))]
)
def test_no_job_outlasts_its_server_by_five_seconds(tmp_path, kind):
    with one_host(tmp_path, gunicorn(workers=1)) as (host,):
        host.edit("shared.py", NODE, f"{NODE}\n@node.job(once=True)\n{STUCK[kind]}")
        host.start()
        wait_until(lambda: host.request("GET", "/process") and "row" in host.output())
        kill(host.master, *host.workers())
        pids = list(host.processes())
        assert idle_seconds_until(lambda: not any(map(is_running, pids)), pids) < 5.5
        host.wait_ended()
        assert ("Took snapshot" in host.output()) == (kind in ("thread", "program"))


def test_a_new_server_kills_a_member_that_does_not_answer(tmp_path):
    with Hosts(tmp_path, gunicorn(workers=1), size=1) as (host,):
        host.write("a")
        member = host.member()
        with paused(member, *(one.pid for one in psutil.Process(member).children())):
            kill(host.master, *host.workers())
            host.start()
            host.wait_ready()
        assert (is_running(member), host.read()) == (False, ["a"])
        assert f"the member process {member} of an earlier start" in host.output()


def test_files_that_were_only_copied_bring_no_reload(tmp_path):
    with Hosts(tmp_path, gunicorn("--preload", workers=1), size=1) as (host,):
        member = host.member()
        host.edit("shared.py", 'return "one"', 'return "two"')
        kill(*host.workers())
        host.wait_for_workers()
        assert host.request("GET", "/raft/readyz").status == 200
        assert (host.call("release"), host.members()) == ("one", [member])


@pytest.mark.parametrize("setting", ["ID", pytest.param("ADDRESS", marks=soak)])
def test_a_local_connection_that_names_another_member_writes_nothing(tmp_path, setting):
    write = "from threaded import call; call('write', b'[\"%s\"]')"
    with Hosts(tmp_path, gunicorn(workers=1), size=1) as (host,):
        own, host.variables = host.variables, {"RAFTHTTP_DATA_DIR": str(host.data_dir)}
        assert host.run("-c", write % "unnamed").returncode == 0
        host.variables[f"RAFTHTTP_{setting}"] = "127.0.0.1:1"
        assert f"is in use by process {host.member()}" in host.run("-c", write % "other").stderr
        host.variables = own
        assert host.read() == ["unnamed"]


def test_a_long_path_needs_no_temporary_file_and_a_removed_socket_is_made_again(tmp_path):
    with Hosts(tmp_path, [gunicorn(workers=1)] * 2, has_settings=False, starts=False) as hosts:
        long, in_memory = hosts
        runs_tests = "import pytest; pytest.main(['--version', '--version'])"
        in_memory.edit("shared.py", "\nnode = ", f"\n{runs_tests}\nnode = ")
        in_memory.variables["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
        long.variables["RAFTHTTP_DATA_DIR"] = str(tmp_path / ("volume" * 20))
        for host in hosts:
            host.start()
        for host in hosts:
            wait_until(lambda host=host: host.try_call("write", "a").status == 200)
        assert (tmp_path / ("volume" * 20) / "member.sock").exists()
        connections = psutil.Process(in_memory.member()).net_connections("unix")
        shutil.rmtree(*{Path(one.laddr).parent for one in connections if one.laddr})
        in_memory.wait_for_output("is made again")
        wait_until(lambda: in_memory.request("GET", "/raft/healthz").status == 200)
        assert in_memory.read() == ["a"]


def test_a_script_with_a_test_client_starts_no_member_on_real_data(tmp_path):
    scripts = (
        "from flask_app import app; print(app.test_client().get('/count').text)",
        "import fastapi.testclient as t, fastapi_app as f; t.TestClient(f.app).__enter__()",
    )
    with one_host(tmp_path, single(), is_formed=False) as (host,):
        for script in scripts:
            done = host.run("-c", script)
            assert "runs here" in done.stdout + done.stderr
            assert "rafthttp member" in done.stdout + done.stderr
        assert not (host.data_dir / "raft.db").exists()


def test_django_imports_its_views_on_the_thread_of_a_request(tmp_path):
    with one_host(tmp_path, gunicorn(app=DJANGO, workers=1)) as (host,):
        note = "import threading\nprint('views on', threading.current_thread().name)\n"
        host.edit("django_urls.py", "urlpatterns", f"{note}urlpatterns")
        host.start()
        host.wait_ready()
        assert "views on MainThread" in host.output()


def test_the_followers_notice_at_once_that_only_the_leaders_member_was_killed(tmp_path):
    with Hosts(tmp_path, gunicorn("--threads", "4", workers=1)) as hosts:
        leader = hosts.leader()
        leader.write("a")
        (leader.code / "shared.py").write_text(
            "import time; time.sleep(5)\n" + (leader.code / "shared.py").read_text()
        )
        os.kill(leader.member(), signal.SIGKILL)
        hosts.others(leader)[0].write("b")
        assert any("closed its connections" in one.output() for one in hosts.others(leader))
