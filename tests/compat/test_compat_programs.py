"""The first release's README and examples run unchanged, also on the data that it wrote."""

import re
from contextlib import suppress

import httpx
import pytest

from harness.processes import preloads
from harness.processes.program import Program
from harness.releases.library import FIRST, ROOT, Library, build
from harness.servers.ports import free_ports
from harness.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.process]

TODAY = Library("today", ROOT / "src")


class Replicas:
    """Three processes of one program, started as the README says."""

    def __init__(self, directory):
        self.directory = directory
        self.addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
        self.processes = {}
        self.http = httpx.Client(trust_env=False, timeout=30)

    def start(self, library, source):
        self.stop()
        (self.directory / "program.py").write_text(source)
        for number, address in enumerate(self.addresses):
            join = [f"http://{self.addresses[0]}"] if number else []
            log = self.directory / f"{number}.log"
            log.write_bytes(b"")
            self.processes[number] = Program(
                library.command("program", f"n{number}", address, f"data/n{number}", *join),
                cwd=self.directory,
                env=library.environment(self.directory, self.directory),
                log=log,
                preloaded=preloads.FASTAPI,
            )

    def stop(self, *numbers):
        for number in numbers or list(self.processes):
            self.processes.pop(number).close()

    def output(self, number):
        return (self.directory / f"{number}.log").read_text()

    def ask(self, number, method, path, **options):
        """Repeat a request until a member has answered it. It must be harmless to repeat."""

        def attempt():
            assert self.processes[number].poll() is None, self.output(number)
            with suppress(httpx.TransportError):
                url = f"http://{self.addresses[number]}{path}"
                response = self.http.request(method, url, **options)
                return [response.json()] if response.status_code < 500 else None

        return wait_until(attempt, f"{method} {path} is answered")[0]


@pytest.fixture
def replicas(tmp_path):
    replicas = Replicas(tmp_path)
    with replicas.http:
        yield replicas
    replicas.stop()


def old_file(name):
    return (build(FIRST).source.parent / name).read_text()


SNAPSHOT_ROUTE = """
@app.post("/snapshot")
async def snapshot():
    await node.linearizable()
    await node.raft.snapshot()

if __name__ =="""


def test_the_readme_counts_on_from_the_first_releases_log_and_snapshots(replicas):
    program, handler = re.findall(r"```python\n(.*?)```", old_file("README.md"), re.DOTALL)
    replicas.start(build(FIRST), program.replace("\nif __name__ ==", SNAPSHOT_ROUTE))
    assert [replicas.ask(number, "GET", "/value") for number in range(3)] == [0, 0, 0]
    replicas.ask(2, "POST", "/add/5")
    replicas.ask(1, "POST", "/snapshot")
    total = replicas.ask(0, "POST", "/add/7")
    assert list(replicas.directory.glob("data/n1/snapshots/*"))

    imports = "from fastapi import Request\nfrom fastapi.responses import JSONResponse\n"
    handler = f"{imports}from rafthttp import Outcome, RaftError\n{handler}"
    replicas.start(TODAY, program.replace("if __name__ ==", f"{handler}if __name__ =="))
    assert [replicas.ask(number, "GET", "/value") for number in range(3)] == [total] * 3
    assert replicas.ask(2, "POST", "/add/1") > total >= 12
    assert re.search(r"program\.py:\d+: DeprecationWarning: Node\(id, address", replicas.output(0))
    assert "second cluster" not in replicas.output(0)


def test_the_counter(replicas):
    replicas.start(TODAY, old_file("examples/fastapi_counter.py"))
    assert replicas.ask(2, "GET", "/value") == 0
    assert replicas.ask(2, "POST", "/add/5") == replicas.ask(1, "GET", "/value") >= 5


def test_payments_of_the_first_release_are_not_made_again(replicas):
    def pay(number, key):
        payment = {"to": "ann", "cents": 5}
        return replicas.ask(number, "POST", "/pay", json=payment, headers={"Idempotency-Key": key})

    program = old_file("examples/fastapi_payments.py")
    replicas.start(build(FIRST), program.replace("\nif __name__ ==", SNAPSHOT_ROUTE))
    assert [pay(number, "in the snapshot") for number in range(3)] == [5, 5, 5]
    for number in range(3):
        replicas.ask(number, "POST", "/snapshot")
    assert pay(1, "in the log") == 10
    replicas.start(TODAY, program)
    assert [pay(0, "in the snapshot"), pay(1, "in the log"), pay(2, "new")] == [5, 10, 15]
    assert replicas.ask(0, "GET", "/balance/ann") == 15


def test_the_lock_in_aiohttp(replicas):
    replicas.start(TODAY, old_file("examples/aiohttp_lock.py"))
    assert replicas.ask(1, "POST", "/locks/backup?owner=me&seconds=600")["granted"]
    assert replicas.ask(2, "POST", "/locks/backup?owner=you") == {"granted": False, "holder": "me"}
    assert "second cluster" in replicas.output(0)


def test_another_replica_takes_over_the_job(replicas):
    logged = "import logging; logging.basicConfig(level=logging.INFO)\n"
    replicas.start(TODAY, logged + old_file("examples/plain.py"))
    wait_until(lambda: all("a member of cluster" in replicas.output(one) for one in (1, 2)))
    assert "n0 works" in replicas.output(0)
    replicas.stop(0)
    wait_until(lambda: any(f"n{one} works" in replicas.output(one) for one in (1, 2)))
