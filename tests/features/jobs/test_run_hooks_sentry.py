"""What a task or job sets in Sentry or in context variables ends with its run."""

import pytest

from harness.pages import block
from harness.processes.sentry import run_beside_sentry

PROGRAM = """
import asyncio, contextvars
from rafthttp import Node

node = Node()
tenant = contextvars.ContextVar("tenant", default=None)
sentry_sdk.set_tag("site", "shop")

def work(name):
    sentry_sdk.capture_message(f"begins for {tenant.get()}")
    tenant.set(name)
    sentry_sdk.set_user({"id": name})
    raise LookupError(name)

@node.task(attempts=1, concurrency=1)
async def async_task(name: str):
    work(name)

@node.task(attempts=1, concurrency=1)
def blocking_task(name: str):
    work(name)

@node.job(once=True, retry=False)
async def async_job(lock):
    work("eve")

@node.job(once=True, retry=False)
def blocking_job(lock):
    work("fay")

async def main():
    async with node:
        for name in ("ada", "bob"):
            await node.enqueue(async_task, name)
        for name in ("cy", "di"):
            await node.enqueue(blocking_task, name)
        while len(events) < 12:
            await asyncio.sleep(0.01)
        sentry_sdk.capture_message(f"a visit of {tenant.get()}")

asyncio.run(main())
assert all(event["tags"]["site"] == "shop" for event in events)
traces = {event["contexts"]["trace"]["trace_id"] for event in events}
assert len(traces) == 7, traces  # six runs and the visit
result = [
    (event.get("message") or event["exception"]["values"][-1]["value"], event.get("user"))
    for event in events
]
"""


@pytest.mark.wide
def test_the_user_of_a_run_is_in_the_event_of_its_failure_and_in_no_other(tmp_path):
    set_up = block("docs/operate/metrics.md", "sentry_sdk.init")
    *of_runs, of_visit = run_beside_sentry(set_up + PROGRAM, tmp_path)
    assert of_visit == ["a visit of None", None]
    assert of_runs.count(["begins for None", None]) == 6
    for name in ("ada", "bob", "cy", "di", "eve", "fay"):
        assert [name, {"id": name}] in of_runs
