"""`examples/sqlite_service.py` under writes: kills, an index, a backup, a restore, a new member.

With `-s`, the test prints the time and memory of each step.
"""

import asyncio
import json
import os
import re
import shutil
import sqlite3
import sys
import time
from collections import Counter
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from itertools import count, cycle
from pathlib import Path

import httpx
import pytest

from harness.processes import preloads
from harness.processes.program import Program
from harness.servers.ports import free_ports
from harness.waiting import TIMEOUT_SECONDS, until
from rafthttp.http import Administrator, dial_tcp, read_secrets
from rafthttp.member.membership.form_cluster import form_cluster

pytestmark = pytest.mark.skipif(
    sys.platform != "linux", reason="the test reads the memory from /proc"
)

EXAMPLES = Path(__file__).parents[3] / "examples"
MEMORY_MIB_MAX = 200
POLL_SECONDS = 0.05
ROWS_PER_MEGABYTE = 250
MEGABYTE = json.dumps(
    [{"account": f"fill{row}", "cents": 1, "note": "x" * 4000} for row in range(ROWS_PER_MEGABYTE)]
)


class Service:
    """The members, and a client that repeats each request until it has an answer."""

    def __init__(self, directory, http, timeout):
        self.directory = directory
        self.http = http
        self.timeout = timeout
        *addresses, self.spare_address = sorted(f"127.0.0.1:{port}" for port in free_ports(4))
        self.settings = {own["RAFTHTTP_ID"]: own for own in form_cluster(directory, addresses)}
        self.processes = {}
        self.keys = (f"write{number}" for number in count())
        self.acknowledged = []
        self.peaks_mib = Counter()

    def url(self, name):
        return f"http://{self.settings[name]['RAFTHTTP_ADDRESS']}"

    def log(self, name):
        return (self.directory / f"{name}.log").read_text()

    async def start(self, *names):
        for name in names:
            port = self.url(name).rpartition(":")[2]
            server = ["uvicorn", "sqlite_service:app", "--no-access-log", "--port", port]
            self.processes[name] = Program(
                [sys.executable, "-m", *server],
                cwd=EXAMPLES,
                preloaded=preloads.FASTAPI,
                env={**os.environ, **self.settings[name]},
                log=self.directory / f"{name}.log",
            )
        await self.caught_up()

    def kill(self, *names):
        for name in names:
            self.processes.pop(name).close()

    async def rafthttp(self, name, *arguments):
        """Run a command with the variables of a member."""
        done = await asyncio.to_thread(
            Program.run,
            [sys.executable, "-m", "rafthttp", *arguments],
            cwd=self.directory,
            env={**os.environ, **self.settings[name], "RAFTHTTP_URL": self.url(name)},
            preloaded=preloads.COMMAND_LINE,
            capture_output=True,
            text=True,
        )
        assert done.returncode == 0, done.stdout + done.stderr

    async def request(self, names, method, path, **options):
        turns = cycle(list(names))
        while True:
            with suppress(httpx.TransportError):
                response = await self.http.request(method, self.url(next(turns)) + path, **options)
                if response.status_code not in (503, 504):
                    return response
            await asyncio.sleep(POLL_SECONDS)

    async def caught_up(self):
        for name in self.processes:
            for path in ("/raft/readyz", "/balance?account=ann"):
                (await self.request([name], "GET", path)).raise_for_status()

    async def leader(self):
        secrets = read_secrets(self.settings["n1"]["RAFTHTTP_SECRET_FILE"])
        address = self.settings["n1"]["RAFTHTTP_ADDRESS"]
        async with Administrator(secrets, dial_tcp()) as administrator:
            while not (name := (await administrator.overview(address, self.timeout))["leader"]):
                await self.more_writes()
        return name

    async def book(self, key, body):
        headers = {"Idempotency-Key": key, "Content-Type": "application/json"}
        response = await self.request(
            self.processes, "POST", "/entries", content=body, headers=headers
        )
        # 410 is for a repetition after a restart. None of these is refused, so it must be there.
        assert response.status_code in (204, 410), response.text

    async def write(self, key):
        await self.book(key, json.dumps([{"account": "ann", "cents": 1, "note": key}]))

    async def more_writes(self):
        wanted = len(self.acknowledged) + 3
        await until(lambda: len(self.acknowledged) >= wanted, "more writes", self.timeout)

    @asynccontextmanager
    async def writing(self):
        """Write before, during and after a block."""
        over = asyncio.Event()

        async def keep_writing():
            while not over.is_set():
                key = next(self.keys)
                await self.write(key)
                self.acknowledged.append(key)
                await asyncio.sleep(POLL_SECONDS)

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(keep_writing())
            await self.more_writes()
            yield
            await self.more_writes()
            over.set()

    @asynccontextmanager
    async def step(self, title):
        """Limit the time of a block, note the members' memory, and fail if a member ends."""

        async def watch():
            while True:
                for name, process in self.processes.items():
                    assert process.poll() is None, f"{name} has ended"
                    self.peaks_mib[title] = max(self.peaks_mib[title], own_memory_mib(process.pid))
                await asyncio.sleep(POLL_SECONDS)

        began = time.monotonic()
        async with asyncio.timeout(self.timeout), asyncio.TaskGroup() as tasks:
            watching = tasks.create_task(watch())
            yield
            watching.cancel()
        print(f"{title}: {time.monotonic() - began:.1f} s, {self.peaks_mib[title]} MiB", flush=True)

    async def stop_and_compare(self, megabytes):
        """Check that all files have the same rows, and return the keys of the small writes."""
        await self.caught_up()
        paths = [self.directory / name / "ledger.sqlite" for name in self.processes]
        assert len(paths) == 3
        self.kill(*self.processes)
        with ExitStack() as stack:
            files = [stack.enter_context(closing(sqlite3.connect(path))) for path in paths]
            for table in ("entries", "balances"):
                query = f"SELECT * FROM {table} ORDER BY 1"
                for rows in zip(*(file.execute(query) for file in files), strict=True):
                    assert rows[0] == rows[1] == rows[2]
            query = "SELECT note FROM entries INDEXED BY entries_by_account WHERE account = 'ann'"
            for file in files:
                keys = [key for (key,) in file.execute(f"{query} ORDER BY id")]
                total = (megabytes * ROWS_PER_MEGABYTE + len(keys),)
                assert file.execute("SELECT count(*) FROM entries").fetchone() == total
                assert file.execute("SELECT sum(cents) FROM balances").fetchone() == total
        print(f"{paths[0].stat().st_size} bytes, {len(keys)} small writes", flush=True)
        return keys


def own_memory_mib(pid):
    found = re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(found[1]) >> 10 if found else 0  # a process that is ending has no such line


@asynccontextmanager
async def service_in(directory, timeout):
    async with httpx.AsyncClient(timeout=timeout, trust_env=False) as http:
        service = Service(directory, http, timeout)
        try:
            yield service
        finally:
            service.kill(*service.processes)
            for name in service.settings:
                shutil.rmtree(directory / name, ignore_errors=True)  # pytest would keep gigabytes
                print(name, service.log(name)[-4000:], file=sys.stderr)
            (directory / "backup.tar.gz").unlink(missing_ok=True)


async def restore(service):
    """Begin a new cluster. Its first member keeps the old ledger, which is ahead of the backup."""
    ledger = service.directory / "n1" / "ledger.sqlite"
    kept = ledger.rename(service.directory / ledger.name)
    for name in service.settings:
        shutil.rmtree(service.directory / name)
    await service.rafthttp("n1", "restore", "backup.tar.gz")
    kept.rename(ledger)
    await service.start(*service.settings)


async def replace_n3(service):
    """Add n4, which needs a snapshot because the log begins at the backup. Then remove n3."""
    old = service.settings["n3"]
    service.settings["n4"] = {
        **old,
        "RAFTHTTP_ID": "n4",
        "RAFTHTTP_ADDRESS": service.spare_address,
        "RAFTHTTP_MEMBERS": f"{old['RAFTHTTP_MEMBERS']},{service.spare_address}",
        "RAFTHTTP_DATA_DIR": str(service.directory / "n4"),
    }
    await service.start("n4")
    service.kill("n3")
    await service.rafthttp("n1", "remove", "n3")


@pytest.mark.parametrize("megabytes", [3, pytest.param(2000, marks=pytest.mark.soak)])
async def test_every_file_has_each_acknowledged_write_once(tmp_path, megabytes):
    async with service_in(tmp_path, TIMEOUT_SECONDS + megabytes) as service:
        async with service.step("start"):
            await service.start("n1", "n2", "n3")
        async with service.step("fill"):
            for number in range(megabytes):
                await service.book(f"fill{number}", MEGABYTE)
        async with service.step("index"), service.writing():
            (await service.request(["n2"], "PUT", "/index")).raise_for_status()
        async with service.step("backup"), service.writing():
            before_backup = len(service.acknowledged)
            await service.rafthttp("n2", "backup", "backup.tar.gz")
            after_backup = len(service.acknowledged) + 1  # one write may be on its way
        async with service.step("kill the leader"), service.writing():
            leader = await service.leader()
            service.kill(leader)
            await service.more_writes()
            await service.start(leader)
        async with service.step("kill all"), service.writing():
            service.kill("n1", "n2", "n3")
            await service.start("n1", "n2", "n3")
            await service.write(service.acknowledged[0])
            await service.write(service.acknowledged[-1])
        old_keys = await service.stop_and_compare(megabytes)
        assert old_keys == service.acknowledged

        service.acknowledged.clear()
        async with service.step("restore"):
            await restore(service)
            await service.write(old_keys[0])
        async with service.step("new member"), service.writing():
            await replace_n3(service)
        keys = await service.stop_and_compare(megabytes)
        restored = len(keys) - len(service.acknowledged)
        assert before_backup <= restored <= after_backup
        assert keys == old_keys[:restored] + service.acknowledged
        assert 0 < max(service.peaks_mib.values()) < MEMORY_MIB_MAX
