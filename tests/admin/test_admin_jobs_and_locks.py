"""Jobs and locks of real nodes in `/servers`, the metrics and `rafthttp status`."""

import asyncio
import json
import re
import time
from contextlib import asynccontextmanager
from pathlib import Path

import httpx
import msgspec
import pytest
from prometheus_client import generate_latest
from prometheus_client.parser import text_string_to_metric_families

from harness.servers.processes import run_cli
from harness.servers.typed_nodes import Empty, EmptyFSM, TypedNodes
from harness.waiting import TIMEOUT_SECONDS, until
from rafthttp import Node
from rafthttp.admin import admin_app
from rafthttp.cli.commands.status import describe
from rafthttp.features.jobs.status import JobStatus
from rafthttp.features.locks import report

REFERENCE = Path(__file__).parents[2] / "docs/operate/metrics.md"
ODD = '<b>"a\\b"\nforged\x1b[2J\u202e'
ESCAPED = r'<b>"a\b"\nforged\x1b[2J\u202e'
LABEL = r'<b>"a\\b"\nforged\x1b[2J\u202e'


def samples(node, name):
    """Return the labels and values of a metric, as Prometheus reads them."""
    families = text_string_to_metric_families(generate_latest(node.collector).decode())
    return [one[1:3] for family in families for one in family.samples if one.name == name]


@asynccontextmanager
async def contended(node, name):
    """Hold a lock while another task waits for it."""

    async def wait():
        async with node.lock(name, ttl=60):
            pass

    before = samples(node, "raft_lock_waiters")
    async with node.lock(name, ttl=60):
        waiter = asyncio.create_task(wait())
        await until(lambda: samples(node, "raft_lock_waiters") != before, "a task waits")
        yield
    await waiter


async def overview_with(node, condition):
    async with asyncio.timeout(TIMEOUT_SECONDS):
        while not condition(overview := await node.overview()):  # noqa: ASYNC110 - no event for it
            await asyncio.sleep(0.05)
    return overview


@pytest.mark.parametrize("machine", [Empty, EmptyFSM()])
async def test_a_node_without_jobs_and_waiters_shows_no_tables_for_them(machine):
    async with Node(machine) as node:
        overview = msgspec.to_builtins(await node.overview())
        assert samples(node, "raft_jobs") == ([({}, 0)] if machine is Empty else [])
    earlier = {key: overview[key] for key in overview.keys() - {"jobs", "locks", "stale_warning"}}
    assert list(describe(overview)) == list(describe(earlier))


@pytest.mark.slow
async def test_names_and_errors_stay_text_and_need_the_token(monkeypatch):
    job = JobStatus(ODD, "every 60 s", None, 60.0, "n2", "failed", f"secret {ODD}", 3, 120.0)
    twin = JobStatus(ESCAPED, "always", "n1", 60.0, "n1", "running", is_overdue=True)
    monkeypatch.setattr(report, "_NAMED_WAIT_SECONDS", 0)
    async with Node(Empty) as node, contended(node, ODD):
        monkeypatch.setattr(node.job, "status", lambda: [twin, job])
        transport = httpx.ASGITransport(admin_app(node, token="the-right-long-token"))
        async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as http:
            for path in ("/servers", "/metrics", "/healthz", "/readyz"):
                assert "forged" not in (await http.get(path)).text
            overview = (await http.get("/servers", auth=("", "the-right-long-token"))).json()
            metrics = (await http.get("/metrics", auth=("", "the-right-long-token"))).text
        failures = await asyncio.to_thread(samples, node, "raft_job_failures")
        assert [labels for labels, _ in samples(node, "raft_lock_wait_seconds")] == [
            {"name": LABEL}
        ]

    assert overview["jobs"]["listed"] == msgspec.to_builtins([job, twin])
    assert overview["locks"]["listed"][0]["name"] == ODD

    lines = list(describe(overview))
    assert all(line.isprintable() for line in lines)
    rows = [re.split("  +", line) for line in lines if line.startswith(ESCAPED)]
    failed, running, held, lock = rows
    assert held[:2] == lock[:2]
    outcome = f"failed on n2; failures in a row: 3; secret {ESCAPED}"
    assert failed[1:] == [
        "every 60 s",
        "-",
        "1970-01-01T00:01:00Z",
        "1970-01-01T00:02:00Z",
        outcome,
    ]
    assert running[1:] == ["always", "n1", "1970-01-01T00:01:00Z", "-", "running; overdue"]
    assert (lock[1], lock[3]) == (node.id, "1")

    assert failures == [({"name": LABEL}, 3), ({"name": ESCAPED.replace("\\", "\\\\")}, 0)]
    assert "secret" not in metrics
    assert all(line.isprintable() for line in metrics.split("\n"))
    found = {
        f"{family.name}{{{','.join(sorted(family.samples[0].labels))}}}".removesuffix("{}")
        for family in text_string_to_metric_families(metrics)
        if family.name.startswith(("raft_job", "raft_lock"))
    }
    assert found == set(re.findall(r"(?m)^\| `(raft_(?:job|lock)\S+)`", REFERENCE.read_text()))


@pytest.mark.usefixtures("both_modes")
async def test_a_job_that_fails_is_shown_with_its_error_and_counted():
    node = Node(Empty)

    @node.job(once=True, name=ODD[:8])
    async def migrate(lock):
        raise ValueError(ODD)

    async with node:
        await until(lambda: samples(node, "raft_jobs_failing") == [({}, 1)], "the job has failed")
        ((_, began),) = samples(node, "raft_job_last_run_timestamp_seconds")
        assert 0 < began < time.time() + 1
        lines = list(describe(msgspec.to_builtins(await node.overview())))
    assert lines[-1].startswith(ODD[:8])
    assert re.search(r"failures in a row: \d+; ValueError: <b>.*forged", lines[-1])
    assert lines[-1].isprintable()


@pytest.mark.usefixtures("both_modes")
async def test_a_short_wait_is_counted_but_gets_no_series_of_its_own(monkeypatch):
    monkeypatch.setattr(report, "_NAMED_WAIT_SECONDS", 3600)
    async with Node(Empty) as node:
        began = time.time()
        async with contended(node, "a"):
            assert samples(node, "raft_locks_held") == [({}, 1)]
            assert samples(node, "raft_lock_wait_seconds") == []
            await until(
                lambda: samples(node, "raft_lock_longest_wait_seconds")[0][1], "time passes"
            )
            ((_, wait),) = samples(node, "raft_lock_longest_wait_seconds")
            assert wait <= time.time() - began + 0.001


async def test_the_command_says_what_it_leaves_out_and_one_long_name_widens_no_other_row(
    monkeypatch,
):
    jobs = [JobStatus(name, "once") for name in ("!" * 1000, *map(str, range(1000)))]
    async with Node(Empty) as node:
        monkeypatch.setattr(node.job, "status", lambda: jobs)
        overview = msgspec.to_builtins(await node.overview())
        assert len(samples(node, "raft_job_info")) == 100
    lock = {"name": "a", "holder": "n1", "waiters": 2, "first_waiter": "n2"}
    lock |= {"holder_age": 5400, "longest_wait": None}
    overview["locks"] = {"held": 3000, "awaited": 20, "waiters": 50, "listed": [lock]}
    lines = list(describe(overview))
    assert "These are 100 of 1,001 jobs. In all: 0 failing, 0 overdue." in lines
    assert "0    once      -        -         -         -" in lines
    assert lines[-2:] == [
        "a     n1      1.5 h ago     2        n2            unknown",
        "These are 1 of 20 locks with waiters. In all: 3,000 held, 50 waiters.",
    ]


@pytest.mark.wide
async def test_the_command_shows_a_followers_copy_without_admin_routes_and_warns_without_a_leader(
    tmp_path,
):
    runners = []

    def declare(_, node):
        @node.job(ttl=60)
        async def standing(lock):
            runners.append(node.id)
            await asyncio.Event().wait()

    async def status(node, *options):
        (secret,) = (path for path in tmp_path.rglob("*secret*") if path.is_file())
        line = "status", f"--url=http://{node.address}", f"--secret-file={secret}", "--timeout=60"
        return (await asyncio.to_thread(run_cli, *line, *options)).stdout

    async with TypedNodes(tmp_path, Empty, declare=declare) as nodes:
        await until(lambda: runners, "the job runs")
        number = (nodes.leader + 1) % 3
        node = nodes.running[number]
        async with contended(node, "invoice/7"):
            await overview_with(node, lambda one: one.locks.listed and not one.stale_warning)
            printed = await status(node)
            assert re.search(rf"(?m)^standing +always +{runners[-1]} ", printed)
            assert re.search(rf"(?m)^invoice/7 +{node.id} +.* 1 +{node.id} ", printed)
            locks = json.loads(await status(node, "--json"))["locks"]
            assert (locks["held"], locks["waiters"], len(locks["listed"])) == (1, 1, 1)
        for other in set(nodes.running) - {number}:
            await nodes.stop(other)
        await overview_with(node, lambda one: one.leader is None)
        warning = f"Jobs and locks may be out of date on {node.id}: knows no leader"
        assert warning in await status(node)
