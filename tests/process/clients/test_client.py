"""Clients of a cluster of processes: the examples, the page, forks, faults and a new secret."""

import asyncio
import os
import signal
import sys
from collections import Counter
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from importlib import import_module
from pathlib import Path

import httpx
import pytest

from harness.clocks.idleness import idle_seconds_until
from harness.pages import Terminal, block, run_python
from harness.waiting import TIMEOUT_SECONDS, until
from rafthttp import AsyncClient, TimedOutError
from rafthttp.http import Role, new_secret, role_key, write_secret
from rafthttp.testing import TestCluster

EXAMPLES = Path(__file__).parents[3] / "examples" / "invoices"
PAGE = "docs/state/clients.md"
GUNICORN = "gunicorn --no-control-socket"  # which would be in the home directory

FORKS = """
import os, sys
from invoices import Invoices
from rafthttp import Client

client = Client(os.environ["RAFTHTTP_MEMBERS"].replace("127.0.0.1", "localhost").split(","))
first = client.call(Invoices.next_number)
with client.lock("parent") as lock:
    children = []
    for _ in range(3):
        if not (pid := os.fork()):
            assert lock.lost
            for _ in range(10):
                client.call(Invoices.next_number)
            sys.exit()  # leaves the block, and must not release the lock
        children.append(pid)
        client.call(Invoices.next_number)
    assert [os.waitpid(pid, 0)[1] for pid in children] == [0, 0, 0]
    try:
        with client.lock("parent", timeout=0):
            print("released by a child")
    except Exception as error:
        print(type(error).__name__)
print(client.call(Invoices.count) - first)
print(*{"httpx", "starlette", "uvicorn"} & set(sys.modules), end="")
"""


@asynccontextmanager
async def service(
    directory: Path, patch: pytest.MonkeyPatch, **options
) -> AsyncGenerator[TestCluster]:
    """Run the members. Clients get the list and their key, but not the secret."""
    patch.chdir(directory)
    patch.setattr(sys, "path", [str(EXAMPLES), *sys.path])
    patch.setenv("PYTHONPATH", str(EXAMPLES))
    async with TestCluster("service:app", **options) as cluster:
        for name, value in cluster.client_environment.items():
            patch.setenv(name, value)
        yield cluster


def written() -> list[list[str]]:
    return [line.split() for line in Path("invoices.txt").read_text().splitlines()]


async def test_celery_flask_django_and_fastapi_share_a_lock_and_a_counter(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def customers() -> Counter[str]:
        return Counter(customer for _, _, customer in written())

    async def order(customer: str, url: str) -> None:
        while customers()["celery"] < 10 or customers()[customer] < 10:
            (await http.post(f"{url}/invoices/{customer}")).raise_for_status()

    async with service(tmp_path, monkeypatch) as cluster, httpx.AsyncClient(timeout=60) as http:
        code = block(PAGE, "import Client")
        page = await asyncio.to_thread(asyncio.run, run_python(code))
        page.client.close()
        with Terminal(tmp_path) as terminal:
            flask = terminal.start(f"{GUNICORN} --preload -w 2 -b 127.0.0.1:8001 flask_app:app")
            django = terminal.start(f"{GUNICORN} --threads 2 -b 127.0.0.1:8002 django_app:app")
            send = "from celery_app import *; [invoice.delay('celery') for _ in range(10)]"
            await asyncio.to_thread(terminal.run, f'$ python -c "{send}"')
            for server in (flask, django):
                await asyncio.to_thread(server.wait_for, "Booting worker")
            async with AsyncClient() as client, asyncio.TaskGroup() as group:
                async with client.lock("invoices"):  # so that all four compete
                    celery = terminal.start(
                        "celery -A celery_app worker -c 2 --prefetch-multiplier 5 -l info"
                    )
                    await asyncio.to_thread(celery.wait_for, "received")
                    for _ in range(2):
                        group.create_task(order("fastapi", cluster.url("n2")))
                        group.create_task(order("flask", terminal.local("http://127.0.0.1:8001")))
                        group.create_task(order("django", terminal.local("http://127.0.0.1:8002")))
                await until(lambda: len(customers()) == 5 or customers()["celery"] > 4)
                await cluster.kill("n1")  # the member that all clients use
            celery.stop(signal.SIGKILL)  # it may hang if its workers get SIGTERM, too
            lines = written()
            assert [int(number) for number, _, _ in lines] == list(range(1, len(lines) + 1))
            fences = [int(fence) for _, fence, _ in lines]
            assert fences == sorted(set(fences))
            page = await run_python(block(PAGE, "import AsyncClient"), Invoices=page.Invoices)
            assert page.number == len(lines) + 1

            (tmp_path / "forks.py").write_text(FORKS)
            command = "$ python -W ignore::DeprecationWarning forks.py"
            assert await asyncio.to_thread(terminal.run, command) == "TimedOutError\n33\n"


def replace_file(path: Path, *lines: str) -> None:
    write_secret(new := path.with_suffix(".new"), "\n".join(lines))
    new.replace(path)


async def change_secret(cluster: TestCluster, log: pytest.LogCaptureFixture) -> None:
    async def give_members(*lines: str) -> None:
        outputs = [member.output for member in cluster.members.values()]
        for output in outputs:
            output.clear()
        replace_file(path, *lines)
        await until(lambda: all("has changed" in "".join(output) for output in outputs))

    path = Path(cluster.members["n1"].environment["RAFTHTTP_SECRET_FILE"])
    old, new = (await asyncio.to_thread(path.read_text)).strip(), new_secret()
    write_secret(Path("old.key"), role_key(old, Role.CLIENT))
    await give_members(old, new)
    await give_members(new, old)
    with log.at_level("INFO", "rafthttp"):
        replace_file(Path("client.key"), role_key(new, Role.CLIENT))
        await until(lambda: "client.key has changed" in log.text, timeout=5)
    await give_members(new)


async def test_a_new_secret_delays_no_command(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    seconds: list[float] = []
    lines: list[str] = []
    changed = asyncio.Event()

    async def write() -> None:
        while not changed.is_set():
            call = group.create_task(client.call(import_module("invoices").Invoices.next_number))
            seconds.append(await asyncio.to_thread(idle_seconds_until, call.done, pids))

    async with service(
        tmp_path, monkeypatch, on_output=lambda _, line: lines.append(line)
    ) as cluster:
        pids = [os.getpid(), *(member.process.pid for member in cluster.members.values())]
        secret = Path(cluster.members["n1"].environment["RAFTHTTP_SECRET_FILE"])
        old = (await asyncio.to_thread(secret.read_text)).strip()
        write_secret(Path("client.key"), role_key(old, Role.CLIENT))
        async with (
            AsyncClient(key_file="client.key", timeout=TIMEOUT_SECONDS) as client,
            asyncio.TaskGroup() as group,
        ):
            await client.call(import_module("invoices").Invoices.count)
            lines.clear()
            for _ in range(3):
                group.create_task(write())
            await change_secret(cluster, caplog)
            changed.set()
        # A busy machine can stop a member for so long that the others elect a leader.
        log = "".join(lines)
        assert max(seconds) < 1 or ("was blocked for" in log and "campaigns to lead" in log)


async def test_commands_and_locks_go_on_through_a_new_secret_a_pause_and_a_kill(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    numbers: list[int] = []
    served: list[int] = []

    async def write() -> None:
        while len(served) < 3:
            numbers.append(await client.call(invoices.next_number))
            await asyncio.sleep(0.02)  # leaves processor time for other tests

    async def wait_for_lock() -> None:
        async with client.lock("a") as lock:
            served.append(lock.fence)

    async def writes_go_on() -> None:
        wanted = len(numbers) + 10
        await until(lambda: len(numbers) > wanted)

    async with (
        service(tmp_path, monkeypatch) as cluster,
        AsyncClient(timeout=TIMEOUT_SECONDS) as client,
    ):
        with Terminal(tmp_path) as terminal:
            terminal.environment.update(cluster.members["n1"].environment)
            await asyncio.to_thread(terminal.run, block(PAGE, "rafthttp secret --client"))
        monkeypatch.setenv("RAFTHTTP_CLIENT_KEY_FILE", "client.key")
        invoices = import_module("invoices").Invoices
        async with asyncio.TaskGroup() as group, client.lock("a"):
            for _ in range(3):
                group.create_task(write())
                group.create_task(wait_for_lock())
            await writes_go_on()
            await change_secret(cluster, caplog)
            async with AsyncClient(key_file="old.key", timeout=1) as former:
                with pytest.raises(TimedOutError, match="does not accept the key"):
                    await former.call(invoices.count)
            async with client.lock("b") as before_faults:
                pass
            cluster.pause("n1")
            await writes_go_on()
            cluster.resume("n1")
            await cluster.ready()
            await cluster.kill("n2")
            await writes_go_on()
            assert not served
        assert served == sorted(served)
        assert served[-1] < before_faults.fence, "a waiter lost its place"
        assert sorted(numbers) == list(range(1, await client.call(invoices.count) + 1))
