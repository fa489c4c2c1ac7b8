"""Hosts that first ran without their list, under each kind of process that runs a member."""

import httpx
import pytest

from harness.pages import Terminal
from harness.waiting import TIMEOUT_SECONDS, wait_until

pytestmark = pytest.mark.wide

SHOP = """
from fastapi import FastAPI, Request, Response
from rafthttp import Node

node = Node()
app = node.mount(FastAPI())

@app.put("/kv/{key}")
async def put(key: str, request: Request):
    await node.cache.set(key, await request.body())

@app.get("/kv/{key}")
async def get(key: str):
    value = await node.cache.get(key)
    return Response(value, 404 if value is None else 200)
"""
UVICORN = "uvicorn shop:app --host 127.0.0.1 --port {port}"
COMMANDS = {
    "serve": "rafthttp serve --id n{port} --listen 127.0.0.1:{port}",
    "workers": f"RAFTHTTP_WORKERS=1 {UVICORN} --workers 2",
    "supervised": f"rafthttp member shop:node -- {UVICORN} --workers 2",
}
PORTS = (8101, 8102, 8103)
ADDRESSES = [f"127.0.0.1:{port}" for port in PORTS]


class Site:
    def __init__(self, terminal, command):
        self.terminal = terminal
        self._command = command
        self.servers = {}

    def start(self, port, *, has_list):
        variables = f"RAFTHTTP_DATA_DIR=~/data{port}"
        if has_list:
            variables += (
                f" RAFTHTTP_ADDRESS=127.0.0.1:{port} RAFTHTTP_MEMBERS={','.join(ADDRESSES)}"
            )
        self.servers[port] = self.terminal.start(f"{variables} {self._command.format(port=port)}")

    def run_alone(self, *ports):
        for port in ports:
            self.start(port, has_list=False)
        self.terminal.ready(*(f"127.0.0.1:{port}" for port in ports), path="/raft/healthz")
        for port in ports:  # at its first start, a member with its own port waits for others
            assert self.request("GET", port, "seat").status_code == 404

    def request(self, method, port, key, value=None):
        url = self.terminal.local(f"http://127.0.0.1:{port}/kv/{key}")
        return httpx.request(method, url, content=value, timeout=TIMEOUT_SECONDS)

    def stop(self, *ports):
        for port in ports:
            self.servers.pop(port).stop()


@pytest.fixture(params=COMMANDS)
def site(tmp_path, request):
    (tmp_path / "shop.py").write_text(SHOP)
    with Terminal(tmp_path) as terminal:
        yield Site(terminal, COMMANDS[request.param])


def test_the_hosts_join_the_one_with_data_or_stop_and_name_their_own(site, tmp_path):
    site.run_alone(*PORTS)
    assert site.request("PUT", 8101, "seat", b"ada").is_success
    site.stop(*PORTS)
    site.start(8102, has_list=True)  # it serves alone, until it meets the others
    site.terminal.ready(ADDRESSES[1])
    site.start(8101, has_list=True)
    site.start(8103, has_list=True)
    site.servers[8102].wait_for("joins the listed members")
    site.servers[8103].wait_for("joins the listed members")
    site.terminal.ready(*ADDRESSES)
    assert [site.request("GET", port, "seat").content for port in PORTS] == 3 * [b"ada"]
    assert list(tmp_path.glob("data8102/alone-*/raft.db"))

    site.stop(*PORTS)
    (tmp_path / "data8103").rename(tmp_path / "lost disk")
    site.run_alone(8103)
    assert site.request("PUT", 8103, "seat", b"bob").is_success
    site.start(8101, has_list=True)
    site.start(8102, has_list=True)
    site.servers[8103].wait_for(f"unchanged in {tmp_path / 'data8103'}.")
    wait_until(lambda: not site.terminal.answers(ADDRESSES[2], "/raft/healthz"), "its probe fails")
    assert not site.terminal.answers(ADDRESSES[2], "/kv/seat")
    site.terminal.ready(*ADDRESSES[:2])
    assert site.request("GET", 8102, "seat").content == b"ada"
