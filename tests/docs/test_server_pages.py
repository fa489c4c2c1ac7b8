"""The commands of the pages about running servers, with real processes on several addresses."""

from __future__ import annotations

import json
import ssl
from contextlib import suppress
from pathlib import Path
from typing import Any

import httpx
import pytest
import trustme

from harness.pages import Terminal, block
from harness.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.process]

JOINING = "docs/explanation/how-a-node-joins.md"
SERVERS = "docs/reference/servers.md"
HOSTS = ("10.0.0.1:8101", "10.0.0.2:8101", "10.0.0.3:8101")


def test_members_form_a_cluster_lose_a_disk_and_restart(tmp_path: Path) -> None:
    serve = block(JOINING, "rafthttp serve")

    def options(number: int) -> str:
        first = serve.removeprefix("$ rafthttp serve").strip()
        return first.replace("n1 --listen 10.0.0.1", f"n{number} --listen 10.0.0.{number}")

    with Terminal(tmp_path) as terminal:
        terminal.run(block(JOINING, "rafthttp secret"))
        terminal.run("$ rafthttp secret token\n$ for n in 1 2 3; do mkdir $n; cp -p s* t* $n; done")
        for number in (1, 2, 3):
            terminal.directory = tmp_path / str(number)
            code = block("docs/how-to/operating/autopilot.md", "serve …") if number == 3 else None
            terminal.run((code or "$ rafthttp serve …").replace("…", options(number)))
        terminal.ready(*HOSTS)
        curl = '$ curl -sS --fail -H "Authorization: Bearer $(cat token)"'
        terminal.run(f"{curl} -X PUT -d kept http://10.0.0.1:8101/kv/key")

        def health_of(host: str) -> Any:
            return json.loads(terminal.run(f"{curl} {host}/status"))["health"]

        health = wait_until(lambda: [one for one in map(health_of, HOSTS) if one])[0]
        assert {"healthy", "failure_tolerance"} <= health.keys()
        of_server = {"id", "healthy", "last_contact", "lag", "stable_for", "silent_for"}
        assert of_server <= health["servers"][0].keys()

        terminal.directory = tmp_path / "2"
        terminal.servers[1].stop()
        terminal.run(block("docs/how-to/operating/change-servers.md", "mv ~/data"))
        terminal.ready(*HOSTS)
        terminal.run(f"{curl} http://10.0.0.2:8101/kv/key\nkept\n")
        terminal.servers[-1].wait_for("a member of cluster")

        terminal.directory = tmp_path / "1"
        (terminal.directory / "n1.pid").write_text(str(terminal.servers[0].process.pid))
        stop, _, start = block("docs/how-to/operating/restart-one-by-one.md", "kill").partition(
            "\n"
        )
        terminal.run(stop)
        assert terminal.servers[0].process.wait(60) == 0
        terminal.run(start.replace("--id n1 …", options(1)))
        terminal.run(f"{curl} http://10.0.0.1:8101/kv/key\nkept\n")


@pytest.mark.parametrize(
    "code",
    [
        block("docs/reference/command-line.md", "rafthttp serve"),
        block("docs/how-to/operating/proxies.md", "--advertise"),
    ],
    ids=["plain", "behind a proxy"],
)
def test_a_first_node_serves_and_waits_for_the_others(code: str, tmp_path: Path) -> None:
    with Terminal(tmp_path, {":80,": ":8000,", ":80 ": ":8000 "}) as terminal:
        terminal.run("$ rafthttp secret secret\n$ rafthttp secret token")
        terminal.run(code)
        terminal.ready("127.0.0.1:8101", path="/healthz")
        terminal.servers[0].wait_for("waiting to form or join")


def test_members_and_clients_use_tls(tmp_path: Path) -> None:
    authority, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    authority.cert_pem.write_to_path(tmp_path / "members-ca.pem")
    context.load_verify_locations(tmp_path / "members-ca.pem")
    for name, host in {"n1": "127.0.0.1", "n2": "127.0.0.2", "me": "me.example"}.items():
        certificate = authority.issue_cert(host)
        certificate.cert_chain_pems[0].write_to_path(tmp_path / f"{name}.pem")
        certificate.private_key_pem.write_to_path(tmp_path / f"{name}.key")
    context.load_cert_chain(tmp_path / "me.pem", tmp_path / "me.key")

    def stores_the_key() -> bool:
        with suppress(httpx.TransportError):
            url = terminal.local("https://10.0.0.2:8101/kv/greeting")
            return client.put(url, content="over TLS").is_success
        return False

    with (
        Terminal(tmp_path, {".2:8101 --data-dir ~/data": ".2:8101 --data-dir other"}) as terminal,
        httpx.Client(verify=context, trust_env=False) as client,
    ):
        terminal.run("$ rafthttp secret secret")
        code = block("docs/how-to/operating/tls.md", "rafthttp serve")
        assert "over TLS" in terminal.run(code, started=lambda: wait_until(stores_the_key))


@pytest.mark.parametrize(
    "code",
    [
        "import fastapi, uvicorn\napp = node.mount(fastapi.FastAPI())\n"
        + block(SERVERS, "uvicorn.run").replace("run(app,", "run(app, port=8000,"),
        "from aiohttp import web\n"
        + block(SERVERS, "web.run_app").replace("run_app(app,", "run_app(app, host='127.0.0.1',"),
    ],
    ids=["uvicorn", "aiohttp"],
)
def test_a_web_server_starts_its_node(code: str, tmp_path: Path) -> None:
    node = "from rafthttp import *\nclass Empty(StateMachine): ...\nnode = Node(Empty)\n"
    with Terminal(tmp_path) as terminal:
        (tmp_path / "app.py").write_text(terminal.local(node + code))
        terminal.start("python app.py")
        terminal.ready("127.0.0.1:8000", path="/raft/healthz")
