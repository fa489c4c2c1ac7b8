"""No stale read of the cache goes back behind what any process of its host has answered."""

import http.client
import itertools
import json
from contextlib import ExitStack, closing, contextmanager

from harness.hosts import Hosts, gunicorn, kill, paused, uvicorn
from harness.waiting import TIMEOUT_SECONDS

ASGI = """
import os
from rafthttp import AsyncClient

app = node.mount(FastAPI())
member = AsyncClient(node)

@app.get("/cache/{way}/{call}/{key}")
async def use(way: str, call: str, key: str):
    cache = member.cache if way == "member" else node.cache
    asked = cache.incr(key) if call == "incr" else cache.get(key, 0, stale=call == "stale")
    return os.getpid(), await asked
"""
WSGI = """
import os
from flask import Flask
from rafthttp import Client
from shared import node

app, cache = Flask(__name__), Client(node).cache
app.wsgi_app = node.wsgi(app.wsgi_app)

@app.get("/cache/<way>/<call>/<key>")
def use(way, call, key):
    value = cache.incr(key) if call == "incr" else cache.get(key, 0, stale=call == "stale")
    return [os.getpid(), value]
"""
SCRIPT = """
import asyncio, json, sys, urllib.request
from shared import node

def ask(call):
    return json.load(urllib.request.urlopen(f"{sys.argv[1]}/cache/own/{call}/script"))[1]

async def main():
    async with node:
        for _ in range(10):
            assert await node.cache.incr("script") == ask("stale")
            assert ask("incr") == await node.cache.get("script", stale=True)

asyncio.run(main())
"""


@contextmanager
def askers(host, ways):
    """Yield a function for each way of both workers. Each keeps to its worker."""
    with ExitStack() as stack:
        found = {}

        def connect():
            connection = http.client.HTTPConnection("127.0.0.1", host.app_port, TIMEOUT_SECONDS)
            stack.enter_context(closing(connection))
            found[answer(connection, "own/get/a")[0]] = connection

        def answer(connection, path):
            connection.request("GET", f"/cache/{path}")
            response = connection.getresponse()
            text = response.read()
            assert response.status == 200, text
            return json.loads(text)

        def asker(connection, way):
            return lambda call, key="a": answer(connection, f"{way}/{call}/{key}")[1]

        connect()
        with paused(*found):  # the kernel may give every connection to the same worker
            connect()
        assert len(found) == 2
        yield [asker(connection, way) for connection in found.values() for way in ways]


def check(host, other, ways):
    with askers(host, ways) as all_of_them:
        for first, second in [*itertools.permutations(all_of_them, 2)] * 2:
            assert first("incr") == second("stale")
            for read in ("get", "stale"):
                written = other.request("GET", "/cache/own/incr/a").value()[1]
                while first(read) != written:
                    assert read == "stale"
                assert second("stale") == written


def test_asgi_workers_their_member_and_a_script_never_go_back(tmp_path):
    server = uvicorn("--timeout-keep-alive", "600", "--timeout-worker-healthcheck", "60", workers=2)
    with Hosts(tmp_path, server, size=2, starts=False) as hosts:
        for host in hosts:
            host.edit("fastapi_app.py", "app = node.mount(FastAPI())", ASGI)
        hosts.start()
        leader = hosts.leader()
        (follower,) = hosts.others(leader)
        check(leader, follower, ["own", "member"])
        check(follower, leader, ["own", "member"])
        script = follower.run("-c", SCRIPT, f"http://127.0.0.1:{follower.app_port}")
        assert script.returncode == 0, script.stderr

        kill(member := follower.member())
        follower.member(other_than=member)
        follower.wait_ready()
        check(follower, leader, ["own", "member"])


def test_wsgi_workers_never_go_back(tmp_path):
    flags = "--threads", "2", "--keep-alive", "600"
    with Hosts(tmp_path, gunicorn(*flags, app="site_:app", workers=2), 2, starts=False) as hosts:
        for host in hosts:
            (host.code / "site_.py").write_text(WSGI)
        hosts.start()
        leader = hosts.leader()
        check(*hosts.others(leader), leader, ["own"])
