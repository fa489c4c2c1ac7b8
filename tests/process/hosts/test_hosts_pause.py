"""Real web servers take a change of type through a pause, by `rafthttp reload`."""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from harness.hosts import FASTAPI, Hosts, gunicorn, supervised, uvicorn
from harness.hosts.load import PUT, Load
from harness.pages import block
from harness.servers.error_ids import details, fields
from harness.waiting import wait_until

pytestmark = [pytest.mark.wide, pytest.mark.timeout(600)]

MIGRATION = "docs/changes/deploy-a-change.md"
CHART = "docs/deploy/kubernetes.md"
COMPOSE = "docs/deploy/compose.md"
SYSTEMD = "docs/deploy/systemd.md"

ASGI = supervised(gunicorn(app=FASTAPI, workers=2))
UVICORN = supervised(uvicorn("--timeout-worker-healthcheck", "120", workers=2))
WSGI = supervised(gunicorn(workers=1))

PRICES = """\
    prices: list[Price]

    @command
    def sell(self, price: Price) -> None:
        self.prices.append(price)

    @query
    def sold(self) -> list[str]:
        return [str(price) for price in self.prices]
"""
IN_EUROS = """\
from decimal import Decimal
from typing import Annotated

def to_euros(cents: int) -> Decimal:
    return Decimal(cents) / 100

Price = Annotated[Decimal, rafthttp.Was(int, convert=to_euros)]
"""
EUROS = {
    "Price = int\n": IN_EUROS,
    "    prices: list": "    version = 2\n    prices: list",
}
CACHE_ROUTES = {
    "fastapi_app.py": """
@app.post("/visits")
async def visits():
    return await node.cache.incr("visits")
""",
    "flask_app.py": """
@app.post("/visits")
def visits():
    return jsonify(threaded.client.cache.incr("visits"))
""",
}
READING_LIFESPAN = """\
from contextlib import asynccontextmanager

@asynccontextmanager
async def lifespan(_app):
    print(f"boots with {(await node.read()).prices}")
    yield

app = node.mount(FastAPI(lifespan=lifespan))
"""
CLIENT = """\
import sys
from rafthttp import Client
from shared import Ledger

client = Client(f"rafthttp://{sys.argv[1]}")
"""
BLOCKING_RECIPE = {
    "import asyncio": "import time\nfrom shared import Ledger",
    "async def": "def",
    "await node.read()": "threaded.client.call(Ledger.sold)",
    "await asyncio.sleep": "time.sleep",
}
PAUSE = "run `rafthttp release pause --drain`"


def prepare(host):
    """Gives a host the release that counts in cents, and a view that uses the cache."""
    (host.code / "manage.py").unlink()
    host.edit("shared.py", "class Ledger(", "Price = int\n\n\nclass Ledger(")
    host.edit("shared.py", "    # more methods\n", PRICES)
    for name, route in CACHE_ROUTES.items():
        host.edit(name, '\n@app.get("/count")', f'{route}\n@app.get("/count")')


def read_at_boot(host):
    host.edit("fastapi_app.py", "app = node.mount(FastAPI())\n", READING_LIFESPAN)


def edit_to_euros(host):
    for old, new in EUROS.items():
        host.edit("shared.py", old, new)


def edit_to_cents(host):
    for old, new in EUROS.items():
        host.edit("shared.py", new, old)


def release(host, step):
    return host.run("-m", "rafthttp", "release", step, "--url", host.address)


def pause(host):
    """Pauses as an operator does, who repeats the command after an election."""
    wait_until(lambda: release(host, "pause").returncode == 0, "the pause")


def follow(host, console, step):
    """Runs the `rafthttp release STEP` of a guide's block for a host, and returns the process."""
    (command,) = re.findall(rf"rafthttp release {step}(?: --drain)?", console)
    return host.run("-m", *command.split(), "--url", host.address)


def reload(host):
    """Reloads a host, and waits until only workers with its present code serve."""
    old_workers = {*host.workers()}
    done = host.run("-m", "rafthttp", "reload", str(host.master))
    assert (done.returncode, done.stdout) == (0, "reloaded\n"), done.stderr
    wait_until(lambda: old_workers.isdisjoint(host.processes()), "the old workers have ended")
    host.wait_for_workers()
    host.wait_ready()


def sold(host):
    """Returns the prices. A read may be refused, as in an election."""
    return wait_until(lambda: (reply := host.try_call("sold")).status == 200 and reply).value()


def assert_paused(host, *call):
    """Checks that the pause refuses a call, and no timeout."""
    reply = host.try_call(*call)
    assert reply.status == 503, reply
    assert json.loads(reply.text) == fields(reply.text, "definite", is_paused=True)
    assert "PausedError" in details(reply.text, host.output()), host.output()


@pytest.mark.parametrize("server", [UVICORN, WSGI], ids=["asgi", "wsgi"])
def test_three_hosts_reload_one_by_one_and_none_shows_cents_as_euros(tmp_path, server):
    with Hosts(tmp_path, server, starts=False, is_patient=True) as hosts:
        for host in hosts:
            prepare(host)
        hosts.start()
        first, second, last = hosts
        first.call("sell", 450)
        last.call("sell", 1999)
        pause(first)

        for visits, host in enumerate([first, second], 1):
            assert_paused(host, "sell", 1)
            edit_to_euros(host)
            reload(host)
            assert_paused(host, "sell", "0.01")
            assert_paused(host, "sold")
            assert host.request("GET", "/count").status == 503
            assert host.request("POST", "/visits").value() == visits
            assert sold(last) == ["450", "1999"]
        edit_to_euros(last)
        reload(last)

        done = release(first, "wait")
        assert done.returncode == 0, done.stderr
        second.call("sell", "0.25")
        assert [sold(host) for host in hosts] == [["4.5", "19.99", "0.25"]] * 3
        assert last.request("POST", "/visits").value() == 3


def test_a_lifespan_that_reads_says_that_it_needs_a_restart_and_gets_euros_then(tmp_path):
    with Hosts(tmp_path, UVICORN, size=1, starts=False, is_patient=True) as (host,):
        prepare(host)
        read_at_boot(host)
        host.start()
        host.wait_ready()
        host.wait_for_workers()
        host.call("sell", 450)
        pause(host)
        edit_to_euros(host)

        # uvicorn ends an old worker only once a new one has booted.
        refused = host.run("-m", "rafthttp", "reload", str(host.master))
        assert refused.returncode == 1
        assert "Read the state at the boot" in refused.stderr
        assert sold(host) == ["450"]
        host.stop()
        host.start()
        host.wait_for_workers()

        done = release(host, "wait")
        assert done.returncode == 0, done.stderr
        assert "boots with [Decimal('4.5')]" in host.output()
        assert "boots with [450]" not in host.output()
        host.call("sell", "0.25")
        assert sold(host) == ["4.5", "0.25"]


@pytest.mark.parametrize(
    "server", [uvicorn(workers=1), gunicorn(app=FASTAPI, workers=2)], ids=["uvicorn", "gunicorn"]
)
def test_hosts_whose_boot_waits_for_the_state_restart_one_by_one(tmp_path, server):
    """These are the steps for systemd and Kubernetes, which go by `status` and by readiness."""
    with Hosts(tmp_path, supervised(server, listens=True), starts=False, is_patient=True) as hosts:
        for host in hosts:
            prepare(host)
            read_at_boot(host)
        hosts.start()
        first, _, last = hosts
        for host in hosts:
            host.wait_for_workers()
        first.call("sell", 450)
        console = block(SYSTEMD, "release pause")
        wait_until(lambda: follow(first, console, "pause").returncode == 0, "the pause")

        def is_member_ready(host):
            return host.request("GET", "/raft/readyz", port=host.port).status == 200

        def is_healthy():
            return first.run("-m", "rafthttp", "status", "--url", first.address).returncode == 0

        for host in hosts:
            assert sold(last) == ["450"]
            host.stop()
            boots = host.output().count("Waiting for application startup")
            edit_to_euros(host)
            waiting = block(MIGRATION, "read_at_boot") + "\n@asynccontextmanager"
            host.edit(
                "fastapi_app.py", "(await node.read()).prices", "(await read_at_boot()).prices"
            )
            host.edit("fastapi_app.py", "@asynccontextmanager", waiting)
            host.start()
            host.wait_for_output("Waiting for application startup", boots + 1)
            wait_until(partial(is_member_ready, host), "the member is ready")
            wait_until(is_healthy, "`rafthttp status` succeeds")

        done = follow(first, block(CHART, "release pause"), "wait")
        assert done.returncode == 0, done.stderr
        for host in hosts:
            host.wait_for_output("boots with [Decimal('4.5')]")
            host.wait_for_workers()
        last.call("sell", "0.25")
        assert [sold(host) for host in hosts] == [["4.5", "0.25"]] * 3


@pytest.mark.parametrize(
    "server",
    [uvicorn(workers=1), uvicorn(workers=2), gunicorn(workers=1)],
    ids=["uvicorn", "uvicorn with workers", "Flask"],
)
def test_a_boot_that_waits_after_a_failed_trial_ends_on_term(tmp_path, server):
    server = supervised(server, listens=True)
    with Hosts(tmp_path, server, size=1, starts=False, is_patient=True) as (host,):
        prepare(host)
        read_at_boot(host)
        recipe = block(MIGRATION, "read_at_boot").replace(
            "        while True:",
            '        print("the boot waits", flush=True)\n        while True:',
        )
        host.edit("fastapi_app.py", "(await node.read()).prices", "(await read_at_boot()).prices")
        host.edit("fastapi_app.py", "@asynccontextmanager", f"{recipe}\n@asynccontextmanager")
        for awaited, blocking in BLOCKING_RECIPE.items():
            recipe = recipe.replace(awaited, blocking)
        with (host.code / "flask_app.py").open("a") as module:
            module.write(f"\n{recipe}\nprint('boots with', read_at_boot(), flush=True)\n")
        host.start()
        host.wait_for_workers()
        host.call("sell", 450)
        pause(host)
        host.stop()
        edit_to_euros(host)
        host.edit("shared.py", "Decimal(cents) / 100", "Decimal(cents) / 0")
        boots = host.output().count("the boot waits")
        host.start()
        host.wait_for_output("the boot waits", boots + 1)
        failed = release(host, "wait")
        assert "its trial has failed" in failed.stderr

        host.stop()
        host.edit("shared.py", "Decimal(cents) / 0", "Decimal(cents) / 100")
        host.start()
        host.wait_for_output("'4.5'")


def test_a_client_reads_at_its_boot_after_the_steps_for_compose(tmp_path):
    console = block(COMPOSE, "release pause")
    member_alone = supervised(None, listens=True)
    with Hosts(tmp_path, member_alone, size=1, starts=False, is_patient=True) as (host,):
        prepare(host)
        host.start()
        host.wait_ready()
        sale = host.run("-c", CLIENT + "client.call(Ledger.sell, 450)", host.address)
        assert sale.returncode == 0, sale.stderr

        paused = follow(host, console, "pause")
        assert paused.returncode == 0, paused.stderr
        host.stop()
        edit_to_euros(host)
        host.start()
        done = follow(host, console, "wait")

        assert "Active: release 2 (" in done.stdout, done.stderr
        booted = host.run("-c", CLIENT + "print(client.call(Ledger.sold))", host.address)
        assert booted.stdout == "['4.5']\n", booted.stderr


def test_a_single_host_rolls_back_after_a_failed_trial(tmp_path):
    with Hosts(tmp_path, ASGI, size=1, starts=False, is_patient=True) as (host,):
        prepare(host)
        host.start()
        host.wait_ready()
        host.call("sell", 450)
        pause(host)
        edit_to_euros(host)
        host.edit("shared.py", "/ 100", "/ 0")
        reload(host)
        failed = release(host, "wait")
        assert failed.returncode != 0
        assert "DivisionByZero" in failed.stderr
        assert_paused(host, "sold")
        assert release(host, "resume").returncode != 0

        host.edit("shared.py", "/ 0", "/ 100")
        edit_to_cents(host)
        reload(host)
        assert_paused(host, "sell", 1)
        done = release(host, "resume")

        assert done.returncode == 0, done.stderr
        host.call("sell", 25)
        assert sold(host) == ["450", "25"]


@pytest.mark.parametrize("server", [UVICORN, WSGI], ids=["asgi", "wsgi"])
def test_a_reload_that_lacks_its_pause_names_it_and_goes_on_after_it(tmp_path, server):
    with Hosts(tmp_path, server, starts=False, is_patient=True) as hosts:
        for host in hosts:
            prepare(host)
        hosts.start()
        leader = hosts.leader()
        new, last = hosts.others(leader)
        leader.call("sell", 450)
        edit_to_euros(new)

        with ThreadPoolExecutor() as pool:
            with Load([leader]) as load:
                reloading = pool.submit(new.run, "-m", "rafthttp", "reload", str(new.master))
                new.wait_for_output("has skipped the commands")
                load.wait_for_more()
            assert PAUSE in new.output()
            assert new.request("GET", "/raft/readyz").status == 503
            assert sold(leader) == ["450"]
            assert not reloading.done()
            pause(leader)
            done = reloading.result()

        assert (done.returncode, done.stdout) == (0, "reloaded\n"), done.stderr
        new.wait_ready()
        for host in (leader, last):
            edit_to_euros(host)
            reload(host)
        done = release(new, "wait")
        assert done.returncode == 0, done.stderr
        written = {one.value for one in load.calls if one.name == PUT and one.reply.status == 200}
        assert sold(new) == ["4.5"]
        assert written <= {*new.read()}


def test_workers_boot_with_a_log_that_they_cannot_replay_and_let_the_pause_through(tmp_path):
    with Hosts(tmp_path, uvicorn(workers=1), starts=False, is_patient=True) as hosts:
        for host in hosts:
            prepare(host)
        hosts.start()
        leader = hosts.leader()
        new = hosts.others(leader)[0]
        leader.call("sell", 450)
        assert sold(new) == ["450"]
        new.crash()
        edit_to_euros(new)
        new.start()
        new.wait_for_output(PAUSE)
        assert new.request("GET", "/raft/readyz").status == 503

        pause(leader)

        new.wait_ready()
        assert_paused(new, "sold")
