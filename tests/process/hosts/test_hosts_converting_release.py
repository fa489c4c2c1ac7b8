"""Three hosts under load turn cents into euros, with gunicorn and with a Celery worker.

Every sale costs 450 cents. So in whatever way the deployment goes, old code may only ever show 450,
and new code 4.5.
"""

import itertools
import shutil
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from harness.hosts import Hosts, gunicorn, supervised
from harness.processes.program import Program
from harness.waiting import wait_until

pytestmark = [pytest.mark.wide, pytest.mark.timeout(600)]

SALES = """\
    prices: dict[str, Price]

    @command
    def sell(self, sale: str, price: Price) -> None:
        self.prices.setdefault(sale, price)

    @query
    def sold(self) -> dict[str, str]:
        return {sale: str(price) for sale, price in self.prices.items()}
"""
CENTS = "Price = int\nPRICE = 450\n"
EUROS = """\
from decimal import Decimal
from typing import Annotated

def to_euros(cents: int) -> Decimal:
    return Decimal(cents) / 100

Price = Annotated[Decimal, rafthttp.Was(int, convert=to_euros)]
PRICE = Decimal("4.5")
"""
TO_EUROS = {CENTS: EUROS, "    prices: dict": "    version = 2\n    prices: dict"}
TASKS = """\
import os
from celery import Celery
from rafthttp import Client
from shared import PRICE, Ledger

url = "rafthttp://" + os.environ["RAFTHTTP_MEMBERS"].replace(",", "/,")
app = Celery(broker=url)
app.conf.update(broker_transport="rafthttp.contrib.celery:Transport", task_acks_late=True)
client = Client(url)

@app.task(name="sell")
def sell(sale):
    client.call(Ledger.sell, sale, PRICE)
"""
ROUTES = """
import tasks
from shared import PRICE, Ledger

@app.post("/now/<sale>")
def now(sale):
    return jsonify(threaded.client.call(Ledger.sell, sale, PRICE))

@app.post("/later/<sale>")
def later(sale):
    return jsonify(tasks.sell.delay(sale).id)

@app.get("/sold")
def sold():
    return jsonify([str(PRICE), threaded.client.call(Ledger.sold)])
"""


class Shop:
    """The hosts, a worker that has its own copy of the code, and what the load has seen."""

    def __init__(self, hosts):
        self.hosts = hosts
        self.accepted = {"now": [], "later": []}
        self.is_over = threading.Event()
        self.worker = None

    def load(self, host):
        for number in itertools.count():
            for way, accepted in self.accepted.items():
                sale = f"{way}-{host.id}-{number}"
                if host.request("POST", f"/{way}/{sale}").status == 200:
                    accepted.append(sale)
            if (reply := host.request("GET", "/sold")).status == 200:
                price, sales = reply.value()
                assert set(sales.values()) <= {price}, f"{host} sells for {price}"
            if self.is_over.wait(0.2):
                return

    def wait_for_sales(self):
        count = len(self.accepted["now"])
        wait_until(lambda: len(self.accepted["now"]) >= count + 5, "further sales")

    def deploy_worker(self):
        """Starts the worker with the code of the first host."""
        if self.worker is not None:
            self.worker.stop()
        first = self.hosts[0]
        code = shutil.copytree(first.code, self.hosts.directory / "worker", dirs_exist_ok=True)
        self.worker = Program(
            [sys.executable, "-B", "-m", "celery", "-A", "tasks", "worker", "-P", "solo"],
            cwd=code,
            env=first.environment(),
            log=self.hosts.directory / "worker.log",
        )

    def release(self, *step):
        """Runs a step as an operator does, who repeats it after an election."""
        last = self.hosts[2]
        command = ("-m", "rafthttp", "release", *step, "--url", last.address)
        wait_until(lambda: last.run(*command).returncode == 0, f"release {step}")

    def check_sales(self, price):
        self.wait_for_sales()
        self.is_over.set()

        def has_all(host):
            reply = host.request("GET", "/sold")
            _, sales = reply.value() if reply.status == 200 else (None, {})
            assert set(sales.values()) <= {price}
            return sales.keys() >= {*self.accepted["now"], *self.accepted["later"]}

        assert self.accepted["later"]
        wait_until(lambda: all(map(has_all, self.hosts)), "every accepted sale is on every host")


@contextmanager
def open_shop(directory):
    server = supervised(gunicorn("--threads", "4", workers=1))
    with Hosts(directory, server, starts=False, is_patient=True) as hosts:
        for host in hosts:
            (host.code / "manage.py").unlink()
            (host.code / "tasks.py").write_text(TASKS)
            host.edit("shared.py", "class Ledger(", f"{CENTS}\n\nclass Ledger(")
            host.edit("shared.py", "    # more methods\n", SALES)
            host.edit("flask_app.py", '\n@app.get("/count")', f'{ROUTES}\n@app.get("/count")')
        hosts.start()
        shop = Shop(hosts)
        shop.deploy_worker()
        with ThreadPoolExecutor() as threads:
            loads = [threads.submit(shop.load, host) for host in hosts]
            try:
                shop.wait_for_sales()
                yield shop
            finally:
                shop.is_over.set()
                shop.worker.close()
        for load in loads:
            load.result()


def restart(host, *, to_euros=True):
    host.stop()
    for cents, euros in TO_EUROS.items():
        host.edit("shared.py", *((cents, euros) if to_euros else (euros, cents)))
    host.start()


def finish(shop, hosts):
    """Deploys the remaining hosts. The worker comes last, so it meets the new state as old code."""
    for host in hosts:
        restart(host)
        host.wait_ready()
    shop.release("wait")
    shop.wait_for_sales()
    shop.deploy_worker()
    shop.check_sales("4.5")


def test_with_the_pause(tmp_path):
    with open_shop(tmp_path) as shop:
        shop.release("pause", "--drain")
        finish(shop, shop.hosts)


def test_with_a_forgotten_pause_the_others_serve_on_until_the_operator_pauses(tmp_path):
    with open_shop(tmp_path) as shop:
        first, *others = shop.hosts
        restart(first)
        first.wait_for_output("rafthttp release pause --drain")
        shop.wait_for_sales()
        assert first.request("GET", "/raft/readyz").status != 200
        shop.release("pause", "--drain")
        first.wait_ready()
        finish(shop, others)


def test_with_a_leader_that_is_killed_during_the_pause(tmp_path):
    with open_shop(tmp_path) as shop:
        first, second, last = shop.hosts
        shop.release("pause", "--drain")
        restart(first)
        first.wait_ready()
        shop.hosts.lead(second)
        second.crash()
        second.start()
        second.wait_ready()
        finish(shop, [second, last])


def test_rolled_back_before_the_activation(tmp_path):
    with open_shop(tmp_path) as shop:
        first, second, _ = shop.hosts
        shop.release("pause", "--drain")
        for to_euros in (True, False):
            for host in (first, second):
                restart(host, to_euros=to_euros)
                host.wait_ready()
        shop.release("resume")
        shop.check_sales("450")
