"""Everything of `Node` works in each worker of a real uvicorn, and scripts start no process."""

import http.client
import json
import re
import signal
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from harness.hosts import FASTAPI, Host, Hosts, Server, gunicorn, uvicorn
from harness.servers.error_ids import details
from harness.servers.processes import ServeCluster
from harness.waiting import TIMEOUT_SECONDS, wait_until

MOUNT = "app = node.mount(FastAPI())"
ROUTES = """
from contextlib import asynccontextmanager
from fastapi.middleware.gzip import GZipMiddleware
from fastapi.responses import StreamingResponse
from rafthttp.admin import admin_app

@asynccontextmanager
async def lifespan(app):
    @node.job
    async def late(lock):
        await asyncio.Event().wait()
    yield

app = node.mount(FastAPI(lifespan=lifespan))
app.add_middleware(GZipMiddleware)
app.middleware("http")(lambda request, call_next: call_next(request))
app.mount("/admin", admin_app(node, allow=()))

@app.get("/changes")
async def changes():
    return StreamingResponse(f"{one.command}\\n" async for one in node.changes())
"""
SCRIPT = """
import asyncio, socket
from shared import Ledger, node

exporter = socket.create_server(("127.0.0.1", 0))

async def main():
    async with node:
        print(await node.call(Ledger.write, "script"), len((await node.read()).writes))

asyncio.run(main())
"""
TEST = """
from fastapi.testclient import TestClient
from fastapi_app import app

with TestClient(app) as client:
    print(client.post("/call/write", json=["test"]).json())
"""
OWN_LIFESPAN = """
from contextlib import asynccontextmanager

@asynccontextmanager
async def lifespan(app):
    async with node:
        yield

app = FastAPI(lifespan=lifespan)
"""
WITHOUT_COPY = """
from rafthttp import AsyncClient

app = node.mount(FastAPI(), copy=False)
client = AsyncClient(node)

@app.post("/call/{name}")
async def call_member(name: str, request: Request):
    return await client.call(getattr(Ledger, name), *json.loads(await request.body() or b"[]"))
"""


@pytest.fixture(scope="module")
def host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Host]:
    directory, variables = tmp_path_factory.mktemp("asgi"), {"JOB_SECONDS": "1"}
    with Hosts(directory, uvicorn(workers=2), 1, variables=variables, starts=False) as (one,):
        one.edit("fastapi_app.py", MOUNT, ROUTES)
        one.start()
        one.wait_ready()
        one.wait_for_workers()
        yield one


def applied(host: Host) -> float:
    path = "/admin/metrics"
    return float(re.findall(r"(?m)^raft_apply_total (.+)", host.request("GET", path).text)[0])


def test_the_pages_show_the_member_and_the_jobs_of_its_workers(host: Host) -> None:
    status = host.request("GET", "/admin/status").value()
    assert (status["pid"], status["state"]) == (host.member(), "leader")
    assert status["worker_pid"] in host.workers()
    for path in ("/admin/", "/admin/healthz", "/admin/readyz"):
        assert host.request("GET", path).status == 200

    def jobs() -> dict[str, str] | None:
        listed = host.request("GET", "/admin/servers").value()["jobs"]["listed"]
        found = {job["name"]: job["last_on"] for job in listed if job["last_on"]}
        return found if len(found) == 2 else None

    assert {*wait_until(jobs).values()} <= {f"n1 (worker {pid})" for pid in host.workers()}
    assert {*wait_until(lambda: host.call("job_runs"))} <= {*host.workers()}


def test_a_counter_has_the_commands_of_all_workers_and_never_falls(host: Host) -> None:
    seen = [applied(host)]
    for number in range(30):
        host.write(str(number))
        seen.append(applied(host))
    assert seen == sorted(seen)
    wait_until(lambda: applied(host) >= seen[0] + 30)


@pytest.mark.gate
def test_a_script_uses_the_running_member_and_does_not_replace_it(host: Host) -> None:
    member, count = host.member(), len(host.read())
    script = host.run("-c", f"import os; os.environ['RAFTHTTP_OTHER'] = '1'\n{SCRIPT}")
    assert script.stdout.split() == [str(count), str(count + 1)], script.stderr
    assert host.members() == [member]


def test_a_test_client_is_kept_from_the_data_directory_of_the_running_member(host: Host) -> None:
    assert "a test would change its state" in host.run("-c", TEST).stderr
    assert "test" not in host.read()


@pytest.mark.gate
def test_changes_end_when_the_server_stops_and_a_script_then_runs_the_member(host: Host) -> None:
    with closing(http.client.HTTPConnection("127.0.0.1", host.port, TIMEOUT_SECONDS)) as page:
        page.request("GET", "/changes")
        response = page.getresponse()
        assert response.readline() == b"None\n"
        position = host.write("last")
        wait_until(lambda: response.readline() == b"write\n")
        host.send(signal.SIGTERM)
        response.read()  # it raises if the response is cut
    host.wait_ended()
    assert "Traceback" not in host.output()
    script = host.run("-c", SCRIPT)
    assert script.stdout.split()[:1] == [str(position + 1)], script.stderr
    assert not host.processes()


def test_a_wsgi_worker_has_the_members_metrics_and_refuses_what_needs_a_copy(
    tmp_path: Path,
) -> None:
    routes = """
import prometheus_client
prometheus_client.REGISTRY.register(node.collector)
app.add_url_rule("/metrics", "metrics", lambda: prometheus_client.generate_latest())

@app.get("/use/<name>")
def use(name):
    try:
        return repr(getattr(node, name))
    except Exception as error:
        return {type(error).__name__: str(error)}
"""
    with Hosts(tmp_path, gunicorn(workers=2), 1, starts=False) as (one,):
        application = one.code / "flask_app.py"
        application.write_text(application.read_text() + routes)
        one.start()
        one.wait_ready()
        assert "raft_is_leader 1.0" in one.request("GET", "/metrics").text
        for name, kind in (("state", "Shutdown"), ("raft", "Runtime"), ("handler", "Runtime")):
            answer = json.loads(one.request("GET", f"/use/{name}").text)
            assert "Client(node)" in answer[f"{kind}Error"]
        for name, text in (("id", "'n1'"), ("leader", "'n1'"), ("is_member", "True")):
            assert text in one.request("GET", f"/use/{name}").text


@pytest.mark.parametrize(
    "server",
    [
        uvicorn("--lifespan", "off", workers=2),
        uvicorn(workers=1),
        pytest.param(gunicorn("--preload", app=FASTAPI, workers=2), marks=pytest.mark.soak),
    ],
    ids=["first request", "one process", "gunicorn"],
)
def test_without_settings_all_workers_share_the_state_of_a_member_process(
    tmp_path: Path, server: Server
) -> None:
    with Hosts(tmp_path, server, 1, has_settings=False, starts=False) as (one,):
        one.start()
        wait_until(lambda: one.request("GET", "/count").status == 200)
        assert one.member() not in one.wait_for_workers()
        for count in range(1, 11):
            one.write("a")
            assert one.request("GET", "/count").value() == count
        assert one.request("POST", "/hold/0").status == 200
        if not server.workers:
            assert one.run("-c", TEST).stdout.split() == ["0"]
            assert one.run("-c", SCRIPT).stdout.split() == ["10", "11"]


@pytest.mark.soak
@pytest.mark.parametrize(
    ("command", "application"),
    [
        ("uvicorn --workers 2 --port {port}", OWN_LIFESPAN),
        ("hypercorn --workers 2 --bind 127.0.0.1:{port}", OWN_LIFESPAN),
        ("hypercorn --workers 2 --bind 127.0.0.1:{port}", MOUNT),
        ("granian --interface asgi --workers 2 --port {port}", OWN_LIFESPAN),
        ("granian --interface asginl --workers 2 --port {port}", MOUNT),
        ("daphne --port {port}", MOUNT),
    ],
    ids=["uvicorn", "hypercorn", "hypercorn mount", "granian", "granian mount", "daphne mount"],
)
def test_no_web_server_is_taken_for_a_script(tmp_path: Path, command: str, application: str):
    words = (sys.executable, "-m", *command.split(), FASTAPI)
    server = Server(words, 0, {"RAFTHTTP_WORKERS": "1"})
    with Hosts(tmp_path, server, 1, has_settings=False, starts=False) as (one,):
        one.edit("fastapi_app.py", MOUNT, application)
        one.start()
        wait_until(lambda: one.request("GET", "/count").status == 200)
        assert [one.write("a") for _ in range(10)] == list(range(10))
        assert one.run("-c", SCRIPT).stdout.split() == ["10", "11"]


@pytest.mark.parametrize("lifespan", ["on", pytest.param("off", marks=pytest.mark.soak)])
def test_workers_without_a_copy_call_the_member_which_runs_the_jobs(tmp_path: Path, lifespan: str):
    server, variables = uvicorn("--lifespan", lifespan, workers=2), {"JOB_SECONDS": "1"}
    with Hosts(tmp_path, server, 1, variables=variables, starts=False) as (one,):
        one.edit("fastapi_app.py", MOUNT, WITHOUT_COPY)
        one.start()
        one.wait_ready()
        assert [one.write("a") for _ in range(5)] == list(range(5))
        assert {*wait_until(lambda: one.call("job_runs"))} == {one.member()}
        refused = one.request("GET", "/count")
        assert refused.status == 503
        wait_until(lambda: "no copy of the state" in details(refused.text, one.output()))


def test_rafthttp_serve_ignores_the_variable(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("RAFTHTTP_WORKERS", "1")
    with closing(ServeCluster(tmp_path, 1)) as cluster:
        node = cluster.start_all()
        assert cluster.http.get(f"{node.url}/status").json()["pid"] == node.process.pid
