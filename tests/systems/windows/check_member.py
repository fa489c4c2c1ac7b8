"""On Windows, `rafthttp member --listen` runs a member in its own process."""

import re
import socket
from contextlib import ExitStack

import pytest

from harness.systems.windows import free_address, request
from harness.waiting import wait_until
from rafthttp import Client

SERVING = "URL for your settings"

WITH_SIGNALS = """
import os, runpy, signal, sys, threading, time

def raise_signal():
    while True:
        for number in (signal.SIGINT, signal.SIGBREAK):
            if os.path.exists(request := f"{number.name}-{os.environ['NAME']}"):
                os.rmdir(request)
                return signal.raise_signal(number)
        time.sleep(0.2)

threading.Thread(target=raise_signal, daemon=True).start()
runpy.run_module(sys.argv.pop(1), run_name="__main__", alter_sys=True)
"""
"""Wine delivers no Ctrl-C. Windows calls the handler of the C library on a thread, as this does."""

TASKS = """
import os
from celery import Celery

app = Celery("tasks", broker=os.environ["URL"], backend=os.environ["URL"])
app.conf.broker_transport = "rafthttp.contrib.celery:Transport"
app.conf.task_acks_late = True
app.conf.task_reject_on_worker_lost = True
app.conf.beat_schedule = {"tick": {"task": "tasks.tick", "schedule": 1}}

@app.task
def add(x, y):
    return x + y

@app.task(bind=True)
def count_retries(self):
    if self.request.retries < 2:
        raise self.retry(countdown=0.1)
    return self.request.retries

@app.task
def now():
    import time
    return time.time()

@app.task
def tick():
    print("beat has sent a task")

@app.task
def finish_later():
    import time
    print("the last task runs")
    while not os.path.exists("may-finish"):
        time.sleep(0.05)
    return "finished"
"""

CALLS = """
import time
from tasks import add, count_retries, finish_later, now

assert add.delay(2, 3).get(timeout=60) == 5
assert count_retries.delay().get(timeout=60) == 2
sent = time.time()
assert now.apply_async(countdown=1).get(timeout=60) >= sent + 0.9
print(finish_later.delay().get(timeout=120))
"""

ADAPTERS = """
import asyncio, sys
from django.conf import settings
from django.core.cache import cache
from rafthttp.contrib.cachelib import Cache
from rafthttp.contrib.channels import Layer

url = sys.argv[1]
backend = {"BACKEND": "rafthttp.contrib.django.Cache", "LOCATION": url}
settings.configure(SECRET_KEY="a" * 50, CACHES={"default": backend})
for adapter in (cache, Cache("a" * 50, members=url)):
    adapter.set("key", [1, "a"])
    assert adapter.get("key") == [1, "a"]

async def send_to_group():
    layer = Layer(hosts=[url])
    channel = await layer.new_channel()
    await layer.group_add("room", channel)
    await layer.group_send("room", {"type": "chat"})
    assert await layer.receive(channel) == {"type": "chat"}

asyncio.run(send_to_group())
"""


def start_member(laptop, address, *flags, **variables):
    arguments = ("rafthttp", "member", "--listen", address, *flags)
    member = laptop.start("-c", WITH_SIGNALS, *arguments, NAME="member", **variables)
    member.wait_for(SERVING)
    return member


def send_signal(laptop, program_name, signal_name):
    (laptop.folder / f"{signal_name}-{program_name}").mkdir()


def test_the_data_outlast_a_kill_and_ctrl_c_or_ctrl_break_stops_the_member_cleanly(laptop):
    address = free_address()
    flags = ("--data-dir", "my данные")
    for visits, signal_name in enumerate((None, "SIGINT", "SIGBREAK"), start=1):
        member = start_member(laptop, address, *flags, PYTHONIOENCODING="cp1252")
        with Client([address], timeout=60) as client:
            assert client.cache.incr("visits") == visits
        if signal_name is None:
            member.kill()
            continue
        send_signal(laptop, "member", signal_name)
        assert member.wait() == 0
        assert re.search(
            r"ends: `rafthttp member` ends it\n.*was shut down as leader.*\n.*Took snapshot.*\n$",
            member.output,
        )
        assert "Traceback" not in member.output


def test_it_serves_pages_caches_and_channels_and_refuses_a_second_member(laptop):
    address = free_address()
    url = f"rafthttp://{address}"
    start_member(laptop, address, "--data-dir", "data")
    wait_until(lambda: request("GET", f"http://{address}/readyz")[0] == 200, "it is ready")
    for path, text in {
        "healthz": "",
        "metrics": "raft_can_serve",
        "": "<html",
        "status": "",
    }.items():
        status, body = request("GET", f"http://{address}/{path}")
        assert (status, text in body) == (200, True), path

    assert laptop.run("-c", ADAPTERS, url) == ""

    for listen, directory, cause in (
        (address, "other", "address already in use"),
        (free_address(), "data", "is in use by process"),
    ):
        flags = ("--listen", listen, "--data-dir", directory)
        output = laptop.run("-m", "rafthttp", "member", *flags, exit_code=1)
        [refusal] = [line for line in output.splitlines() if " INFO " not in line]
        assert cause in refusal


def test_more_connections_than_a_selector_takes_do_not_end_it(laptop):
    address = free_address()
    member = start_member(laptop, address)
    host, _, port = address.partition(":")
    with ExitStack() as stack:
        for _ in range(700):
            connection = stack.enter_context(socket.create_connection((host, int(port)), 60))
            connection.sendall(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert connection.recv(1024).startswith(b"HTTP/1.1 200")
        with Client([address], timeout=60) as client, client.lock("a") as lock:
            assert lock.fence > 0
    assert "Traceback" not in member.output


@pytest.mark.parametrize("pool", ["solo", "threads"])
def test_celery_runs_tasks_and_a_stop_lets_the_last_one_finish(laptop, pool):
    address = free_address()
    url = f"rafthttp://{address}"
    laptop.write("tasks.py", TASKS)
    start_member(laptop, address)
    celery = ("-c", WITH_SIGNALS, "celery", "-A", "tasks")
    flags = ("--pool", pool, "--concurrency", 2, "--loglevel", "INFO")
    worker = laptop.start(*celery, "worker", *flags, NAME="worker", URL=url)
    worker.wait_for(" ready.")
    if pool == "solo":  # beat does not depend on the pool
        beat = laptop.start(*celery, "beat", NAME="beat", URL=url)
        worker.wait_for("beat has sent a task")
        send_signal(laptop, "beat", "SIGINT")
        assert beat.wait() == 0
    calls = laptop.start("-c", CALLS, URL=url)
    worker.wait_for("the last task runs")
    send_signal(laptop, "worker", "SIGINT")
    worker.wait_for("Hitting Ctrl+C again")
    laptop.write("may-finish", "")
    assert calls.wait() == 0
    assert calls.output.endswith("finished\n")
    worker.wait()
    assert "Warm shutdown" in worker.output
    assert "Traceback" not in worker.output
