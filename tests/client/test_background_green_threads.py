"""`Client` in processes that gevent or eventlet has patched, with a real member."""

import asyncio
import os
import socket
import subprocess
import sys
import time
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

import httpx
import pytest
from fastapi import FastAPI

from harness.processes.program import Program
from harness.servers.in_process import address_of, loopback_listener, served
from harness.waiting import TIMEOUT_SECONDS
from rafthttp import Node, StateMachine, command, query

pytestmark = pytest.mark.slow

PATCH = "from gevent import monkey; monkey.patch_all()\n"
STATE = """
from rafthttp import Client, LockLostError, StateMachine, command, query

class Counter(StateMachine):
    value: int

    @command
    def add(self) -> int:
        self.value += 1
        return self.value

    @query
    def wait_for(self, path: str) -> int: ...

client = Client(timeout=30)
"""
GREENLETS = """
import asyncio, os, time, gevent, pytest
from rafthttp import RaftError

other = Client([os.environ["RAFTHTTP_MEMBERS"].replace("localhost", "127.0.0.1")], timeout=30)
inside = []

def work(client):
    with client.lock("a", ttl=60):
        inside.append(client)
        number = client.call(Counter.add)
        assert inside.pop() is client and not inside
    assert asyncio._get_running_loop() is None  # Django checks this
    return number

def wait():
    with client.lock("a", ttl=600):
        raise AssertionError("the lock is held")

workers = [gevent.spawn(work, one) for one in [client, other] * 10]
assert len({one.get() for one in workers}) == 20

pools = other.internals.get_background().sender._pools
while not any(map(len, pools.values())):  # until it has a stream
    other.call(Counter.add)
ticker = gevent.spawn(gevent.sleep, 0.01)
with pytest.raises(gevent.Timeout), gevent.Timeout(0.05):
    other.call(Counter.wait_for, os.environ["GO_ON"])
assert ticker.dead
os.mkdir(os.environ["GO_ON"])
adding = [gevent.spawn(other.call, Counter.add) for _ in range(50)]
assert len({one.get() for one in adding} - {-1}) == 50

with client.lock("a", ttl=60):
    with pytest.raises((RaftError, RuntimeError), match="lock a"):
        wait()
    killed = gevent.spawn(wait)
    client.call(Counter.add)
    assert not killed.dead
    killed.kill()
    assert gevent.spawn(gevent.with_timeout, 0.1, wait, timeout_value="late").get() == "late"
with other.lock("a", timeout=30):  # neither waiter has kept its place
    pass

with client.lock("a", ttl=60) as lock:
    if not (child := gevent.fork()):
        client.call(Counter.add)
        os._exit(0 if lock.lost else 1)
    assert os.waitpid(child, 0)[1] == 0
    client.call(Counter.add)

with pytest.raises(LockLostError), other.lock("b") as lock:
    other.close()
    assert lock.lost

def descriptors():
    other.call(Counter.add)
    other.close()
    return len(os.listdir("/dev/fd"))

before = descriptors()
assert min([descriptors() for _ in range(8)][-3:]) < before + 5
"""
VIEW = """
import django, django.conf, django.db

DATABASE = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
django.conf.settings.configure(DATABASES={"default": DATABASE})
django.setup()
client.call(Counter.add)

def app(environ, start_response):
    with client.lock("a", ttl=60):
        number = client.call(Counter.add)
        # A preloaded Django would share one connection among all greenlets.
        django.db.connections.create_connection("default").cursor().execute("select 1")
    start_response("200 OK", [])
    return [b"%d" % number]
"""


class Counter(StateMachine):
    value: int

    @command
    def add(self) -> int:
        self.value += 1
        return self.value

    @query
    def wait_for(self, path: str) -> int:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not Path(path).exists() and time.monotonic() < deadline:
            time.sleep(0.005)
        return -1


@asynccontextmanager
async def member() -> AsyncGenerator[dict[str, str]]:
    listener = loopback_listener()
    node = Node(Counter, address=address_of(listener))
    async with served(node.mount(FastAPI()), listener):
        yield {**os.environ, "RAFTHTTP_MEMBERS": node.address.replace("127.0.0.1", "localhost")}


async def run(program: str, environment: dict[str, str]) -> tuple[int | None, str]:
    with Program(
        [sys.executable, "-c", program], env=environment, stderr=subprocess.PIPE
    ) as process:
        _, errors = await asyncio.to_thread(process.communicate, timeout=2 * TIMEOUT_SECONDS)
    return process.returncode, errors.decode()


@pytest.mark.wide
@pytest.mark.parametrize(
    "start",
    [
        PATCH + STATE,
        STATE + PATCH,
        pytest.param(STATE + "client.call(Counter.add)\n" + PATCH, marks=pytest.mark.soak),
        pytest.param(PATCH.replace("()", "(thread=False)") + STATE, marks=pytest.mark.soak),
    ],
    ids=["patched first", "imported first", "used first", "threads not patched"],
)
async def test_greenlets_share_clients_and_locks(start: str, tmp_path: Path) -> None:
    async with member() as environment:
        code, errors = await run(start + GREENLETS, environment | {"GO_ON": str(tmp_path / "go")})
    assert code == 0, errors
    assert "Traceback" not in errors


@pytest.mark.wide
@pytest.mark.parametrize("options", [pytest.param([], marks=pytest.mark.soak), ["--preload"]])
async def test_django_keeps_its_database_in_a_worker_of_gunicorn(
    options: list[str], tmp_path: Path
) -> None:
    (tmp_path / "view.py").write_text(STATE + VIEW, "utf-8")
    async with member() as environment:
        responses = await ask_gunicorn(options, environment, tmp_path)
    assert sorted(int(response.text) for response in responses) == list(range(2, 12))


async def ask_gunicorn(options: list[str], environment: dict[str, str], tmp_path: Path) -> list:
    with socket.create_server(("127.0.0.1", 0)) as listening:
        url = f"http://127.0.0.1:{listening.getsockname()[1]}"
        words = f"-m gunicorn --no-control-socket -k gevent -b fd://{listening.fileno()} view:app"
        server = Program(
            [sys.executable, *words.split(), *options],
            env=environment,
            cwd=tmp_path,
            pass_fds=[listening.fileno()],
        )
    try:
        async with httpx.AsyncClient(timeout=2 * TIMEOUT_SECONDS, trust_env=False) as http:
            return await asyncio.gather(*(http.get(url) for _ in range(10)))
    finally:
        await asyncio.to_thread(server.shut_down)


@pytest.mark.wide
async def test_eventlet_is_refused_by_name() -> None:
    program = f"import eventlet; eventlet.monkey_patch(){STATE}client.call(Counter.add)"
    _, errors = await run(program, dict(os.environ))
    assert "ConfigError: Client does not work in a process that eventlet has patched" in errors
